package raftnet

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// A follower is far behind. Its link is slow for the first 20 requests, and fast afterwards.
func TestPortionFollowsTheSpeedOfTheLink(t *testing.T) {
	var p batchLimit
	send := func(requests, bytesPerSecond int) (timeouts int) {
		for range requests {
			size := p.bytes()
			took, err := time.Duration(size)*time.Second/time.Duration(bytesPerSecond), error(nil)
			if took > appendTimeout {
				took, err = appendTimeout, backend.ErrUnreachable
				timeouts++
			}
			p.note(size, 1, took, err)
		}
		return timeouts
	}
	if timeouts := send(20, 100<<10); timeouts == 0 || timeouts > 3 {
		t.Errorf("%d of 20 requests time out at 100 KiB/s, want 1 to 3", timeouts)
	}
	send(10, 100<<20)
	if p.bytes() != softAppendBody {
		t.Errorf("after 10 requests at 100 MiB/s, the portion is still %d bytes", p.bytes())
	}
	p.note(appendHeadBytes, 0, appendTimeout, backend.ErrUnreachable)
	p.note(1<<20, 0, time.Millisecond, backend.ErrNoCopyset)
	if p.bytes() != softAppendBody {
		t.Error("a failure that the size cannot have caused has reduced the portion")
	}
}

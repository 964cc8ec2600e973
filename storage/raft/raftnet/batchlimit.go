package raftnet

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// batchLimit is how many bytes of entries a peer that catches up gets in one request. Raft repeats a request that has timed
// out with the same entries, so a follower behind a slow link would never catch up if they take longer than the timeout.
// The portion therefore shrinks after a failure, and doubles while twice as much would be answered in time. All copysets
// share it, as they share the link. The zero value is the largest portion.
type batchLimit struct{ reduced atomic.Int64 }

func (p *batchLimit) bytes() int {
	if reduced := p.reduced.Load(); reduced != 0 {
		return int(reduced)
	}
	return softAppendBody
}

// note takes the outcome of a request of sent bytes, from which cut entries were left out.
func (p *batchLimit) note(sent, cut int, took time.Duration, err error) {
	switch {
	case errors.Is(err, backend.ErrUnreachable) && sent > appendHeadBytes:
		p.reduced.Store(int64(min(p.bytes(), sent/4)))
	case err == nil && cut > 0 && took < appendTimeout/2:
		p.reduced.Store(int64(min(softAppendBody, 2*max(p.bytes(), sent))))
	}
}

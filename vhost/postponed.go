package vhost

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/vhost/internal/guest"
)

// retryEvery is the time between two attempts with a postponed request.
const retryEvery = 100 * time.Millisecond

// errGivenBack ends a request that a draining queue will return to its ring.
var errGivenBack = errors.New("the queue stops")

// postponed has the requests of a queue that cannot succeed yet, because the store is full or their memory is being
// remapped. Virtio has no status for that, and an error would make the guest abort its file system.
//
// Only the head of a request is kept, and it starts again from the beginning. So it holds no buffer, and reads and
// discards continue. One request at a time is retried, and its answer releases the others. The queue's goroutine owns
// all fields that are not atomic.
type postponed struct {
	// waiting has the heads that wait for their next attempt. unanswered also has those that are being retried.
	// Invariant: each head in waiting is in unanswered.
	waiting    []uint16
	unanswered map[uint16]bool
	// due is set by the timer, which is nil if none was started since the last attempt.
	timer *time.Timer
	due   atomic.Bool
	// shortage is not nil while requests wait for space. It belongs to the queue's slot.
	shortage *atomic.Pointer[spaceWait]
}

type spaceWait struct {
	since time.Time
	cause error
}

func (p *postponed) isEmpty() bool { return len(p.unanswered) == 0 }

// add postpones a request, and reports whether it is the first one that waits for space.
func (p *postponed) add(head uint16, cause error) (isFirst bool) {
	if p.unanswered == nil {
		p.unanswered = map[uint16]bool{}
	}
	p.waiting, p.unanswered[head] = append(p.waiting, head), true
	return gateway.LacksSpace(cause) && p.shortage.CompareAndSwap(nil, &spaceWait{time.Now(), cause})
}

// answered notes the answer to any request, and returns the heads that should be tried now.
func (p *postponed) answered(head uint16) (released []uint16) {
	if !p.unanswered[head] {
		return nil
	}
	delete(p.unanswered, head)
	if p.isEmpty() {
		p.shortage.Store(nil)
	}
	released, p.waiting = p.waiting, nil
	return released
}

// next returns the head whose retry is due, if any. Otherwise it makes sure that a timer will wake the queue.
func (p *postponed) next(kick *guest.Kick) (due []uint16) {
	switch {
	case p.isEmpty() || len(p.waiting) < len(p.unanswered):
	case p.timer == nil:
		p.timer = time.AfterFunc(retryEvery, func() {
			p.due.Store(true)
			kick.Wake()
		})
	case p.due.Swap(false):
		due, p.waiting, p.timer = p.waiting[:1], p.waiting[1:], nil
	}
	return due
}

// takeAll forgets all requests, and returns those that were waiting.
func (p *postponed) takeAll() (heads []uint16) {
	heads, p.waiting, p.unanswered = p.waiting, nil, nil
	p.shortage.Store(nil)
	return heads
}

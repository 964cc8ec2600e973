package gateway

import (
	"errors"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// spaceRetry is the pause between two attempts of a request that waits for space.
const spaceRetry = 500 * time.Millisecond

// LacksSpace reports whether a request can succeed once space is freed. A failed fsync has lost data, whatever its cause was.
func LacksSpace(err error) bool {
	return errors.Is(err, backend.ErrNoSpace) && !errors.Is(err, backend.ErrIO)
}

// shortage counts the requests of an export that wait for space. They wait outside the volume, because the work that
// frees space may wait for all requests in it.
type shortage struct {
	mu       sync.Mutex // guards all below
	requests int
	// since and cause are those of the first request. They are valid while requests is above 0.
	since time.Time
	cause error
}

func (s *shortage) add(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.requests == 0 {
		s.since, s.cause = time.Now(), cause
	}
	s.requests++
}

func (s *shortage) remove() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests--
}

// current returns since when requests wait, and why. The error is nil if none does.
func (s *shortage) current() (time.Time, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.requests == 0 {
		return time.Time{}, nil
	}
	return s.since, s.cause
}

// WaitsForSpace reports whether a request of any client of the export waits for space. Queued does not count those.
func (h *Handle) WaitsForSpace() bool {
	_, cause := h.export.shortage.current()
	return cause != nil
}

// waitForSpace sends the request again after a pause, unless its client has left.
func (q *pendingRequest) waitForSpace() {
	if !q.short {
		q.short = true
		q.attachment.export.shortage.add(q.request.Err)
	}
	time.AfterFunc(spaceRetry, func() {
		if q.request.Unwanted() {
			q.finish()
		} else {
			q.next(nil)
		}
	})
}

// shortages lists the volumes with requests that wait for space.
func (g *Gateway) shortages() (all []Trouble) {
	for _, e := range g.openExports() {
		since, cause := e.shortage.current()
		if cause == nil {
			continue
		}
		p := problem.New(problem.VolumeStalled, problem.Volume.Named(e.name), "a virtual machine waits for space on %s: %v", e.name, cause).
			Explained("its writes wait", "free or add space; the guest then goes on by itself").From(since)
		all = append(all, Trouble{Volume: e.name, What: cause.Error() + "; " + p.Do, Since: since, Problem: p})
	}
	return all
}

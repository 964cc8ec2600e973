package route

import (
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// A leader that serves its followers, and perhaps other gateways, need not be in reach of this one.
// If it has not answered anything for timing.Volume.Claim, followers are asked to take over from it, one after
// the other, and ever less often. Where answers usually take long, the cluster is busy, and such a
// silence is usual too. Then it takes claimTimes the usual wait, up to five times as long.
const (
	claimTimes = 8
	// claimConfirm leaves time to read the answers that came while this process stood still.
	claimConfirm  = 100 * time.Millisecond
	claimAgainMax = 30 * time.Second
)

// usualWait is a moving mean of the time that answers take.
type usualWait struct {
	mean       atomic.Int64
	claimAfter time.Duration
}

// note adds the time of one answer. It may lose one that another goroutine adds.
func (w *usualWait) note(took time.Duration) {
	short := w.claimAfter / claimTimes / 4
	mean := time.Duration(w.mean.Load())
	if took > short || mean > short { // else it makes no difference, and processors need not share a write
		w.mean.Store(int64(mean + (min(took, w.claimAfter)-mean)/32))
	}
}

// timeout returns for how long a leader may be silent.
func (w *usualWait) timeout() time.Duration {
	return min(max(claimTimes*time.Duration(w.mean.Load()), w.claimAfter), 5*w.claimAfter)
}

// claims is whom to ask to lead, and when. Guarded by copyset.mu.
type claims struct {
	term  uint64    // of the leader that does not answer
	heard time.Time // when it last refused an operation, or was elected
	count int       // since it is silent
	next  time.Time
}

// claimLeadership asks a follower to lead, if the leader does not answer here. overdue: an operation
// has timed out.
func (c *copyset) claimLeadership(clock *sweepClock, out *actions, overdue bool) {
	s := &c.claims
	if s.term != c.route.term {
		*s = claims{term: c.route.term, heard: clock.now}
	}
	if c.count == 0 || c.route.leader == 0 || c.router.Fatal() != nil {
		return
	}
	quiet := c.quietSince()
	if s.heard.After(quiet) {
		quiet = s.heard
	}
	if !clock.due(quiet.Add(c.router.wait.timeout())) {
		s.count, s.next = 0, time.Time{}
		return
	}
	if s.next.IsZero() {
		s.next = clock.now.Add(claimConfirm)
	}
	if !clock.due(s.next) || c.route.open() && !overdue {
		return // it was sent again, or it waits for a server that is too busy
	}
	var followers []backend.ServerID
	for _, p := range c.search.peers {
		if p != c.route.leader {
			followers = append(followers, p)
		}
	}
	if len(followers) > 0 {
		out.claim = followers[s.count%len(followers)]
	}
	s.next = clock.now.Add(timing.Backoff{First: c.router.wait.claimAfter, Last: claimAgainMax}.At(s.count))
	clock.due(s.next)
	s.count++
}

// heardError notes that the present leader has answered, if only with an error, or that the back-off
// after that is over. ErrOverload may come from the queue to a leader that does not answer.
func (c *copyset) heardError(o *Operation, row *retryRow, now time.Time) {
	if o.version == c.route.version && row.action != retrySearch && row.err != backend.ErrOverload {
		c.claims.heard = now
	}
}

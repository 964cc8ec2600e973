package route

import (
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// In a partial partition, a leader may serve its followers but be unreachable from this gateway, and raft sees nothing
// wrong. So if the leader has answered nothing for timing.Volume.Claim, the router asks the followers in turn to take
// over, with back-off.
//
// On a busy cluster such a silence is normal, and must not unseat the leader. The timeout is therefore claimTimes the
// mean time of an answer, but at least Claim and at most five times Claim.
const (
	claimTimes = 8
	// claimConfirm delays the first claim, so that answers which arrived while this process was paused are read first.
	claimConfirm  = 100 * time.Millisecond
	claimAgainMax = 30 * time.Second
)

// meanLatency is a moving mean of the time that answers take.
type meanLatency struct {
	mean       atomic.Int64
	claimAfter time.Duration
}

// note adds the time of one answer. Concurrent calls may lose a sample, which does no harm to a mean.
func (w *meanLatency) note(took time.Duration) {
	short := w.claimAfter / claimTimes / 4
	mean := time.Duration(w.mean.Load())
	if took > short || mean > short { // otherwise the timeout is not affected, so avoid a contended write
		w.mean.Store(int64(mean + (min(took, w.claimAfter)-mean)/32))
	}
}

// timeout returns for how long a leader may be silent.
func (w *meanLatency) timeout() time.Duration {
	return min(max(claimTimes*time.Duration(w.mean.Load()), w.claimAfter), 5*w.claimAfter)
}

// claims is the state of a copyset's leadership claims: which follower to ask next, and when. Guarded by copyset.mu.
type claims struct {
	term  uint64    // of the leader that does not answer
	heard time.Time // when it last refused an operation, or was elected
	count int       // claims since the leader fell silent
	next  time.Time
}

// claimLeadership asks a follower to lead, if the leader does not answer this gateway. overdue says that an operation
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
	if !clock.due(quiet.Add(c.router.latency.timeout())) {
		s.count, s.next = 0, time.Time{}
		return
	}
	if s.next.IsZero() {
		s.next = clock.now.Add(claimConfirm)
	}
	if !clock.due(s.next) || c.route.open() && !overdue {
		return // not due, or the operation was just resent, or it waits for a busy server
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
	s.next = clock.now.Add(timing.Backoff{First: c.router.latency.claimAfter, Last: claimAgainMax}.At(s.count))
	clock.due(s.next)
	s.count++
}

// heardError counts an error from the present leader as a sign of life. It is called again when the back-off after the
// error ends. ErrOverload does not count, because it may come from our own queue to a silent leader.
func (c *copyset) heardError(o *Operation, row *retryRow, now time.Time) {
	if o.version == c.route.version && row.action != retrySearch && row.err != backend.ErrOverload {
		c.claims.heard = now
	}
}

package route

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Stall is a copyset that does not answer the operations of an open volume.
type Stall struct {
	Copyset backend.CopysetID
	// Since is when the wait began.
	Since time.Time
	// Waiting counts the operations that wait.
	Waiting int
	// For describes what they wait for.
	For string
	// Leader is the last known one, 0 for none, and Term its term.
	Leader backend.ServerID
	Term   uint64
	// Refusal is the leader's reason if it answers, but refuses an operation again and again; "" otherwise.
	Refusal string
}

// stallWatch is the present stall of a copyset. Guarded by copyset.mu.
type stallWatch struct {
	noted  bool // the copyset is stalled
	logged bool
	since  time.Time
	leader backend.ServerID
}

// stallNote is a line for the log.
type stallNote struct {
	over     bool
	back     bool // over, because the copyset has answered
	duration time.Duration
	from, to backend.ServerID
	term     uint64
	waiting  int
	waitsFor string
}

// quietSince returns since when the copyset has given no answer. The copyset must have operations.
func (c *copyset) quietSince() time.Time {
	if c.lastAnswer.After(c.oldest.entered) {
		return c.lastAnswer
	}
	return c.oldest.entered
}

// watchStall notes the beginning and the end of a stall.
func (c *copyset) watchStall(clock *sweepClock, out *actions) {
	w := &c.stall
	if w.noted && (c.lastAnswer.After(w.since) || c.count == 0) {
		n := stallNote{over: true, back: c.lastAnswer.After(w.since), duration: clock.now.Sub(w.since),
			from: w.leader, to: c.route.leader, term: c.route.term}
		if n.back {
			n.duration = c.lastAnswer.Sub(w.since)
		}
		if w.logged {
			out.notes = append(out.notes, n)
		}
		*w = stallWatch{}
	}
	if w.noted || c.count == 0 {
		return
	}
	since := c.quietSince()
	if !clock.due(since.Add(c.router.latency.claimAfter)) {
		return
	}
	*w = stallWatch{noted: true, since: since, leader: c.route.leader, logged: c.router.mayLog(clock.now)}
	if w.logged {
		out.notes = append(out.notes, stallNote{duration: clock.now.Sub(since), from: w.leader,
			term: c.route.term, waiting: c.count, waitsFor: c.waitsFor(c.oldest)})
	}
}

// mayLog limits the rate of log lines, for when many copysets stall at once.
func (r *Router) mayLog(now time.Time) bool {
	if r.logLimit.AllowN(now, 1) {
		return true
	}
	r.unlogged++
	return false
}

func (r *Router) logStall(c *copyset, n stallNote) {
	log := r.log.With("copyset", uint32(c.id))
	if r.unlogged > 0 {
		log = log.With(slog.Int("stalls_not_logged", r.unlogged))
		r.unlogged = 0
	}
	switch {
	case n.back:
		log.Info("copyset is back", "duration", n.duration.Round(time.Millisecond),
			"old_leader", uint32(n.from), "leader", uint32(n.to), "term", n.term)
	case n.over:
		log.Info("nothing waits for the copyset any more: all operations were given up", "duration", n.duration.Round(time.Millisecond))
	default:
		log.Warn("copyset gives no answer", "duration", n.duration.Round(time.Millisecond),
			"waiting", n.waiting, "for", n.waitsFor, "leader", uint32(n.from), "term", n.term)
	}
}

// waitsFor describes what an operation waits for.
func (c *copyset) waitsFor(o *Operation) string {
	switch {
	case o.state == opBackOff:
		return fmt.Sprintf("another try after: %v", o.lastErr)
	case o.state == opUnnumbered:
		return fmt.Sprintf("older changes: %d are not acknowledged, the most that may be", backend.SessionWindow)
	case o.state == opSent || o.state == opQueued || o.state == opFailed || c.route.open():
		return fmt.Sprintf("an answer of %v", c.route.leader)
	case len(c.search.peers) == 0:
		return "the MDS to say which chunkservers hold the copyset"
	case c.route.state == routeProbing:
		return fmt.Sprintf("%v to lead", c.route.leader)
	}
	return fmt.Sprintf("a leader, asking chunkservers %v", c.search.peers)
}

// refusedAfter is how long one operation may be refused before that counts as a stall, although others are served.
const refusedAfter = 3 * time.Second

// refused returns the oldest operation whose last answer was a temporary refusal, and the number of such operations.
func (c *copyset) refused() (oldest *Operation, count int) {
	for o := c.oldest; o != nil && c.route.open(); o = o.newer {
		if o.lastErr != nil && o.version == c.route.version && !o.timedOut && retryFor(o.lastErr).action == retryLater {
			oldest, count = cmp.Or(oldest, o), count+1
		}
	}
	return oldest, count
}

// stalled describes the stall of a copyset, if it has one.
func (c *copyset) stalled(now time.Time) (s Stall, some bool) {
	if c.count == 0 || now.Sub(c.oldest.entered) < c.router.tryTimeout {
		return s, false
	}
	s = Stall{Copyset: c.id, Since: c.quietSince(), Waiting: c.count, For: c.waitsFor(c.oldest), Leader: c.route.leader, Term: c.route.term}
	some = now.Sub(s.Since) >= c.router.tryTimeout
	if o, count := c.refused(); o != nil && now.Sub(o.entered) >= refusedAfter {
		s.Refusal, s.For = o.lastErr.Error(), fmt.Sprintf("another try after: %v", o.lastErr)
		if !some {
			s.Waiting = count
		}
		s.Since, some = o.entered, true
	}
	return s, some
}

// Stalls lists the copysets that have given no answer for a try timeout, or keep refusing an operation, by id.
func (r *Router) Stalls(now time.Time) []Stall {
	if r == nil {
		return nil
	}
	var found []Stall
	for _, c := range r.copysets.Load().inOrder {
		c.mu.Lock()
		if s, some := c.stalled(now); some {
			found = append(found, s)
		}
		c.mu.Unlock()
	}
	return found
}

// Describe returns the state of a copyset in words, "" if the volume has not used it.
func (r *Router) Describe(id backend.CopysetID) string {
	c := r.copysets.Load().byID[id]
	if c == nil {
		return ""
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Sprintf("%v; %d operations; low %d given %d", &c.route, c.count, c.window.low(), c.window.last)
}

// Gauges are sums over the copysets of a volume.
type Gauges struct {
	Parked, Leaderless int
	Longest            time.Duration
}

func (r *Router) gauges(now time.Time, g *Gauges) {
	for _, c := range r.copysets.Load().inOrder {
		c.mu.Lock()
		if c.count > 0 {
			g.Longest = max(g.Longest, now.Sub(c.oldest.entered))
			if c.route.leaderless() {
				g.Leaderless++
			}
			for o := c.oldest; o != nil; o = o.newer {
				if o.state != opSent && o.state != opQueued {
					g.Parked++
				}
			}
		}
		c.mu.Unlock()
	}
}

package route

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// sweepClock is the time of a sweep, and of the next one that is needed.
type sweepClock struct {
	now, next time.Time
}

// due says whether t has come. If not, it schedules a sweep for then.
func (s *sweepClock) due(t time.Time) bool {
	if !t.After(s.now) {
		return true
	}
	if s.next.IsZero() || t.Before(s.next) {
		s.next = t
	}
	return false
}

// If a server still leads, but has not answered an operation for unansweredTries try timeouts, the operation is sent to
// it again. The wait doubles each time, up to unansweredLast.
const (
	unansweredTries = 10
	unansweredLast  = 30 * time.Second
)

// pinnedAgain is the pause before another attempt to cancel an operation that Submit has still pinned.
const pinnedAgain = 5 * time.Millisecond

// actions are what a sweep has decided. They are carried out without the copyset's lock.
type actions struct {
	ask    []backend.ServerID // servers to ask who leads
	claim  backend.ServerID   // server to ask to take over, 0 for none
	cancel []*Operation       // operations to cancel, which are pinned
	send   []*Operation
	fail   []*Operation // operations to complete with their finalErr
	fetch  bool         // ask Meta for the peers
	notes  []stallNote
}

func (a *actions) reset() {
	clear(a.cancel)
	clear(a.send)
	clear(a.fail)
	*a = actions{ask: a.ask[:0], cancel: a.cancel[:0], send: a.send[:0], fail: a.fail[:0], notes: a.notes[:0]}
}

// sweep looks at the whole state of a copyset and decides what to do. It does not depend on
// which events have happened since the last sweep, or on how many. Only the router's
// goroutine calls it.
func (c *copyset) sweep(clock *sweepClock, out *actions) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.updateRoute(clock.now)
	for o := c.oldest; o != nil; o = o.newer {
		if o.state == opFailed {
			c.handleError(o, clock.now)
		}
	}
	if c.count > 0 {
		c.route.wanted()
	}
	if c.route.state == routeSearching && c.route.next != 0 && clock.due(c.route.resume) {
		c.route.tick(clock.now)
	}
	overdue := false
	for o := c.oldest; o != nil; {
		newer := o.newer // advance may remove o
		c.advance(o, clock, out)
		overdue = overdue || o.state == opSent && o.timedOut
		o = newer
	}
	c.askPeers(clock, out, overdue)
	c.claimLeadership(clock, out, overdue)
	c.watchStall(clock, out)
}

// updateRoute tells the route what has happened since the last sweep.
func (c *copyset) updateRoute(now time.Time) {
	if c.answered {
		c.answered = false
		c.route.answered()
	}
	for _, server := range c.lost {
		if server == c.route.leader {
			c.route.unreachable(now)
		}
	}
	c.lost = c.lost[:0]
	if r := c.reported; r.valid {
		c.reported = leaderReport{}
		c.leaderIs(r.leader, r.term, now)
	}
}

func (c *copyset) leaderIs(leader backend.ServerID, term uint64, now time.Time) {
	known := c.route.leader != 0
	if c.route.leaderIs(leader, term, now) && known {
		c.router.metrics.LeaderChanges.Inc()
	}
}

// handleError decides what to do about an operation that came back with an error.
func (c *copyset) handleError(o *Operation, now time.Time) {
	err := o.op.Err
	row := retryFor(err)
	c.heardError(o, row, now)
	o.lastErr = err
	if c.fullSince.IsZero() && errors.Is(err, backend.ErrNoSpace) {
		c.fullSince = now
	}
	o.state = opParked
	if c.probe == o {
		c.probe = nil
	}
	if o.finalErr != nil {
		c.giveUp(o)
		return
	}
	if o.cancelled && row.action == retrySearch {
		c.router.metrics.Retries[reasonCancelled].Inc()
		return
	}
	// An error from an earlier leader says nothing about the present one.
	current := o.version == c.route.version
	switch row.action {
	case retryLost:
		if !c.router.relocates {
			c.router.FailAll(err)
		}
		o.finalErr = err
		c.giveUp(o)
		return
	case retryNever:
		o.finalErr = err
		c.giveUp(o)
		return
	case retryLater:
		// A server that is too busy still leads, which ends a probe. It does not end routeSuspect, though: the error
		// may come from our own queue, which fills up when the server hangs.
		if current && c.route.state == routeProbing {
			c.route.answered()
		}
		o.state = opBackOff
		o.retryAt = now.Add(row.backOff(o.backOffs, c.router.jitter()))
		o.backOffs++
	case retryRedirect:
		if leader, term := hint(err); leader != 0 && c.redirect(leader, term, current, now) {
			break
		}
		c.leaderFailed(row, current, now)
	case retryRefresh:
		c.search.refresh = true
		c.leaderFailed(row, current, now)
	case retrySearch:
		c.leaderFailed(row, current, now)
	}
	c.router.metrics.Retries[row.reason].Inc()
}

// redirect applies the leader that a NotLeaderError names. It reports whether the route has changed.
func (c *copyset) redirect(leader backend.ServerID, term uint64, current bool, now time.Time) bool {
	if current && term == c.route.term {
		c.route.refused(now) // otherwise the route ignores another leader of the same term
	}
	version := c.route.version
	c.leaderIs(leader, term, now)
	if c.route.version == version {
		return false
	}
	c.router.metrics.Redirects.Inc()
	return true
}

func (c *copyset) leaderFailed(row *retryRow, current bool, now time.Time) {
	switch {
	case !current:
	case row.unreachable:
		c.route.unreachable(now)
	default:
		c.route.refused(now)
	}
}

// advance does the next step of one operation, if it is time.
func (c *copyset) advance(o *Operation, clock *sweepClock, out *actions) {
	if o.finalErr == nil {
		o.finalErr = c.expired(o, clock)
	}
	if o.finalErr != nil && o.state != opSent && o.state != opQueued && o.state != opGivenUp {
		c.giveUp(o)
	}
	switch o.state {
	case opGivenUp:
		c.failInTurn(o, out)
	case opSent:
		c.checkSent(o, clock, out)
	case opUnnumbered:
		if c.window.full() {
			return
		}
		c.number(o)
		c.unnumbered--
		o.state = opParked
		c.forward(o, out)
	case opBackOff:
		if clock.due(o.retryAt) {
			c.heardError(o, retryFor(o.lastErr), clock.now)
			o.state = opParked
			c.forward(o, out)
		}
	case opParked:
		c.forward(o, out)
	}
}

// expired returns the error of an operation that must not be tried any longer, or nil.
func (c *copyset) expired(o *Operation, clock *sweepClock) error {
	if err := c.router.Fatal(); err != nil {
		return err
	}
	if (!o.changes() || errors.Is(o.lastErr, backend.ErrNoSpace)) && o.caller.Unwanted() {
		return c.expiredError(o, "nobody waits for it")
	}
	if c.isFull(o, clock) {
		return c.expiredError(o, "no replica has taken a change for "+SpaceTimeout.String())
	}
	if d := c.router.deadline; d > 0 && clock.due(o.entered.Add(d)) {
		return c.expiredError(o, fmt.Sprintf("gave up after %v", d))
	}
	return nil
}

// On a full disk, a change waits for another replica with space to take over. If none does within SpaceTimeout, each
// change fails after SpaceTry, because a client that waited for ever could never free any space.
const (
	SpaceTimeout = 10 * time.Second
	SpaceTry     = 2 * time.Second
)

// isFull says whether an operation has no chance to find space soon.
func (c *copyset) isFull(o *Operation, clock *sweepClock) bool {
	return errors.Is(o.lastErr, backend.ErrNoSpace) && !c.fullSince.IsZero() &&
		clock.due(c.fullSince.Add(SpaceTimeout)) && clock.due(o.entered.Add(SpaceTry))
}

func (c *copyset) expiredError(o *Operation, why string) error {
	class := backend.ErrIO
	if errors.Is(o.lastErr, backend.ErrNoSpace) {
		class = backend.ErrNoSpace // the client may know what to do about that
	}
	err := fmt.Errorf("%w: %v on %v: %s: waited for %s", class, o.op.Kind, c.id, why, c.waitsFor(o))
	if o.lastErr != nil {
		err = fmt.Errorf("%w; last answer: %v", err, o.lastErr)
	}
	return err
}

// failInTurn completes an operation that was given up. A change fails only after all earlier changes have their
// outcome.
//
// The reason is that a change without an answer may still reach the replicas, and the client may write the same blocks
// again as soon as it sees the failure. The replicas refuse the late change once they have seen an Op.Low above its
// number, so the next change must carry such a Low. Low can pass the number only when all earlier changes are done.
func (c *copyset) failInTurn(o *Operation, out *actions) {
	if o.changes() && o.op.Seq != 0 && o.op.Seq != c.window.low() && c.router.Fatal() == nil {
		return
	}
	if o.changes() {
		c.written.abandoned = max(c.written.abandoned, o.op.Seq)
	}
	c.remove(o)
	out.fail = append(out.fail, o)
}

// checkSent cancels an operation that must not stay with its server, and notices when the
// server does not answer.
func (c *copyset) checkSent(o *Operation, clock *sweepClock, out *actions) {
	moved := o.version != c.route.version && (c.route.open() || c.route.state == routeProbing)
	unanswered := clock.due(o.sentAt.Add(timing.Backoff{First: c.router.resendAfter, Last: unansweredLast}.At(o.unanswered)))
	if o.finalErr != nil || unanswered || moved && clock.due(c.route.cancelOld) {
		c.cancel(o, clock, out, unanswered)
		return
	}
	if o.timedOut || !clock.due(o.sentAt.Add(c.router.tryTimeout)) {
		return
	}
	o.timedOut = true
	c.router.metrics.Timeouts.Inc()
	if o.version == c.route.version && c.lastAnswer.Before(o.sentAt) {
		c.route.silent()
	}
}

func (c *copyset) cancel(o *Operation, clock *sweepClock, out *actions, unanswered bool) {
	switch {
	case o.pin.CompareAndSwap(0, pinBusy):
		o.cancelled = true
		if unanswered {
			o.unanswered++
		}
		out.cancel = append(out.cancel, o)
	case o.pin.Load()&pinDone == 0:
		clock.due(clock.now.Add(pinnedAgain))
	}
}

// forward sends a parked operation to its dispatch worker, if there is a leader.
func (c *copyset) forward(o *Operation, out *actions) {
	if c.route.state == routeProbing && c.probe == nil {
		c.probe = o
	} else if !c.route.open() {
		return
	}
	o.state = opQueued
	out.send = append(out.send, o)
}

// serverLost notes that the connection to a server broke, and returns whether that matters to the route.
func (c *copyset) serverLost(server backend.ServerID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	matters := server == c.route.leader && !c.route.leaderless() && !slices.Contains(c.lost, server)
	if matters {
		c.lost = append(c.lost, server)
	}
	return matters
}

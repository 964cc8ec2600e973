package paths

import (
	"context"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/internal/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A host that gives a path up repeats its unanswered writes on another one, and then writes newer data. The first copies
// may still be in the network or in a gateway that hangs, for any time. The owner keeps them out with two rules:
//
//   - A change waits for the overlapping changes that its host has in execution on other lanes.
//   - A change that overlaps an earlier one on another lane of its host runs only if the host has been seen to use the
//     change's own session after that. Otherwise it is in doubt, and the host is asked (session.go).
//
// Time is the number of the unit's last change, so no clock is involved. What the owner does not know counts as
// overlapping: all changes before it got the volume, and those that it has forgotten.

// Span says how a command takes part in the order.
type Span struct {
	// Off and End are the bytes that it may change.
	Off, End int64
	// Effect is false for a command that only reads. A unit moves only while no command with an effect is in execution.
	Effect bool
}

func (s Span) overlaps(off, end int64) bool { return max(s.Off, off) < min(s.End, end) }

// The owner remembers at least so many changes of a host. A host whose lanes take turns needs more, so that its answer
// arrives before the changes since the question are forgotten.
const fewChanges, manyChanges = 16, 2048

// order has the changes to one unit.
type order struct {
	mu sync.Mutex // guards all below, the writers, and the running calls of their lanes
	// now is the number of the last change, and floor stands for all changes at other gateways.
	now, floor uint64
	writers    map[string]*writer
	running    int
	// awaited says that somebody waits for a call to leave.
	awaited bool
}

// writer is a host with all its lanes to the unit, through any gateway.
type writer struct {
	// lanes has those that are open, or have calls in execution.
	lanes  []*Lane
	recent []change
	keep   int
	// forgotten is the last change that recent has dropped, and switched the last one on another lane than the newest.
	forgotten, switched uint64
}

type change struct {
	number   uint64
	lane     *Lane
	off, end int64
}

// verdict is what the order says to a call.
type verdict uint8

const (
	admitted verdict = iota
	blocked
	doubted
)

func (o *order) add(l *Lane) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if l.writer = o.writers[l.host]; l.writer == nil {
		l.writer = &writer{keep: fewChanges}
		o.writers[l.host] = l.writer
	}
	l.writer.lanes = append(l.writer.lanes, l)
}

// remove forgets a closed lane, or leaves that to its last call.
func (o *order) remove(l *Lane) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.pruneLocked(l)
}

func (o *order) pruneLocked(l *Lane) {
	if w := l.writer; len(l.running) == 0 && l.closed.Load() && slices.Contains(w.lanes, l) {
		if w.lanes = slices.DeleteFunc(w.lanes, func(other *Lane) bool { return other == l }); len(w.lanes) == 0 {
			delete(o.writers, l.host)
		}
	}
}

// lanes returns those that are open.
func (o *order) lanes() (all []*Lane) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, w := range o.writers {
		all = append(all, w.lanes...)
	}
	return slices.DeleteFunc(all, func(l *Lane) bool { return l.closed.Load() })
}

func (o *order) stamp() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.now
}

// inherit notes that another gateway may have made any change until now.
func (o *order) inherit() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.now++
	o.floor = o.now
}

// enter admits a call with an effect, and then leave must follow.
func (o *order) enter(c *Call) verdict {
	o.mu.Lock()
	defer o.mu.Unlock()
	l, w := c.lane, c.lane.writer
	if c.stale() || l.closed.Load() || w.blocks(c) {
		o.awaited = true
		return blocked
	}
	if c.span.Off < c.span.End {
		if proven := l.proven.Load(); (proven < o.floor || w.mayBeLate(c, proven)) && !attach.TrustLateWrites.Planted() {
			return doubted
		}
		o.now++
		w.note(change{o.now, l, c.span.Off, c.span.End})
	}
	c.entered, c.place, l.running = true, len(l.running), append(l.running, c)
	o.running++
	return admitted
}

func (w *writer) blocks(c *Call) bool {
	return slices.ContainsFunc(w.lanes, func(l *Lane) bool {
		return l != c.lane && slices.ContainsFunc(l.running, func(r *Call) bool { return c.span.overlaps(r.span.Off, r.span.End) })
	})
}

// mayBeLate says whether another lane may have changed the blocks of a call after the change with the number proven.
func (w *writer) mayBeLate(c *Call, proven uint64) bool {
	if n := len(w.recent); n == 0 || w.recent[n-1].lane == c.lane && w.switched <= proven {
		return false
	}
	for _, earlier := range slices.Backward(w.recent) {
		if earlier.number <= proven {
			return false
		} else if w.keep = manyChanges; earlier.lane != c.lane && c.span.overlaps(earlier.off, earlier.end) {
			return true
		}
	}
	return w.forgotten > proven
}

func (w *writer) note(c change) {
	n := len(w.recent)
	if n > 0 && w.recent[n-1].lane != c.lane {
		w.switched = w.recent[n-1].number
	}
	if n == 2*w.keep {
		w.forgotten = w.recent[w.keep-1].number
		w.recent = slices.Delete(w.recent, 0, w.keep)
	}
	w.recent = append(w.recent, c)
}

// leave ends a call, and says whether somebody has waited for that.
func (o *order) leave(c *Call) (awaited bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	l := c.lane
	last := l.running[len(l.running)-1]
	l.running[c.place], last.place = last, c.place
	l.running, c.entered = l.running[:len(l.running)-1], false
	o.pruneLocked(l)
	o.running--
	awaited, o.awaited = o.awaited, false
	return awaited
}

// awaitIdle returns when no call with an effect is in execution.
func (o *order) awaitIdle(ctx context.Context) error {
	return waits.PollFor(ctx, func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.running == 0
	})
}

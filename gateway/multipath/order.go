package multipath

import (
	"context"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A host that gives a path up repeats its unanswered writes on another one, and then writes newer data. So does a host that
// takes over from a dead one. The first copies may still be in the network or in a gateway that hangs, for any time. The
// owner keeps them out with two rules, which hold between all lanes of all hosts:
//
//   - A change waits for the overlapping changes that are in execution on other lanes.
//   - A change that overlaps an earlier one on another lane runs only if its host has been seen to use the change's own
//     session after that. Otherwise it is in doubt, and the host is asked (session.go).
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

// The owner remembers at least so many changes. Lanes that take turns need more, so that the answer of a host arrives
// before the changes since the question are forgotten.
const fewChanges, manyChanges = 16, 2048

// order has the changes to one unit.
type order struct {
	mu sync.Mutex // guards all below, and the running calls of the lanes
	// now is the number of the last change, and floor stands for all changes at other gateways.
	now, floor uint64
	// open are the lanes that are not closed, and running the calls in execution, also those of closed lanes.
	open    []*Lane
	running []*Call
	// awaited says that somebody waits for a call to leave.
	awaited bool
	recent  []change
	keep    int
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
	o.open = append(o.open, l)
}

func (o *order) remove(l *Lane) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open = slices.DeleteFunc(o.open, func(other *Lane) bool { return other == l })
}

// lanes returns those that are open.
func (o *order) lanes() []*Lane {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.open)
}

// has says whether a host has an open lane.
func (o *order) has(host string) bool {
	return slices.ContainsFunc(o.lanes(), func(l *Lane) bool { return l.host == host })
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
	l := c.lane
	if c.stale() || l.closed.Load() || o.blocks(c) {
		o.awaited = true
		return blocked
	}
	if c.span.Off < c.span.End {
		proven := l.proven.Load()
		if (proven < o.floor || o.mayBeLate(c, proven)) && !attach.TrustLateWrites.Planted() {
			return doubted
		}
		o.now++
		o.note(change{o.now, l, c.span.Off, c.span.End})
	}
	c.entered, c.place, o.running = true, len(o.running), append(o.running, c)
	l.running++
	return admitted
}

func (o *order) blocks(c *Call) bool {
	return len(o.running) > c.lane.running && slices.ContainsFunc(o.running, func(r *Call) bool {
		return r.lane != c.lane && c.span.overlaps(r.span.Off, r.span.End)
	})
}

// mayBeLate says whether another lane may have changed the blocks of a call after the change with the number proven.
func (o *order) mayBeLate(c *Call, proven uint64) bool {
	if n := len(o.recent); n == 0 || o.recent[n-1].lane == c.lane && o.switched <= proven {
		return false
	}
	for _, earlier := range slices.Backward(o.recent) {
		if earlier.number <= proven {
			return false
		}
		o.keep = manyChanges
		if earlier.lane != c.lane && c.span.overlaps(earlier.off, earlier.end) {
			return true
		}
	}
	return o.forgotten > proven
}

func (o *order) note(c change) {
	n := len(o.recent)
	if n > 0 && o.recent[n-1].lane != c.lane {
		o.switched = o.recent[n-1].number
	}
	if n == 2*o.keep {
		o.forgotten = o.recent[o.keep-1].number
		o.recent = slices.Delete(o.recent, 0, o.keep)
	}
	o.recent = append(o.recent, c)
}

// leave ends a call, and says whether somebody has waited for that.
func (o *order) leave(c *Call) (awaited bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	last := o.running[len(o.running)-1]
	o.running[c.place], last.place = last, c.place
	o.running, c.entered = o.running[:len(o.running)-1], false
	c.lane.running--
	awaited, o.awaited = o.awaited, false
	return awaited
}

// awaitIdle returns when no call with an effect is in execution.
func (o *order) awaitIdle(ctx context.Context) error {
	return waits.PollFor(ctx, func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return len(o.running) == 0
	})
}

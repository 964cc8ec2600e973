package multipath

import (
	"context"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// This file keeps late writes from overwriting newer data.
//
// A host that abandons a path repeats its unanswered writes on another path, and then writes newer data. The first
// copies of those writes may stay in the network or in a hung gateway for any length of time. Likewise, a host that
// takes over from a dead host writes newer data while the dead host's writes may be in transit. The epoch does not
// fence such late writes, because the owner has not changed. No timeout is safe either, because a host may abandon a
// path at once.
//
// The owner therefore applies two rules to changes, which are the commands that modify blocks. The rules hold between
// all lanes of all hosts, even two lanes at one gateway:
//
//   - A change waits for the overlapping changes that are executing on other lanes.
//   - A change that overlaps an earlier change on another lane runs only if its host was seen to use its session after
//     that earlier change. Otherwise it is in doubt, and the host is pinged (session.go).
//
// The owner numbers the changes of each unit and uses these numbers as time, so no clock is involved. Changes that the
// owner does not know count as overlapping: those from before it became the owner, and those that it has forgotten.

// Span says which bytes a command may change, and whether it has any side effect.
type Span struct {
	// Off and End delimit the bytes that the command may change. The range is empty if it changes none.
	Off, End int64
	// Effect is false for a command that only reads. A handover waits until no command with an effect is executing.
	Effect bool
}

func (s Span) overlaps(off, end int64) bool { return max(s.Off, off) < min(s.End, end) }

// fewChanges and manyChanges are the values of order.keep. A unit starts with fewChanges, and switches to manyChanges
// once lanes take turns in writing. The longer list must cover the round trip of a ping: if changes made since the ping
// were dropped, the write would be in doubt again.
const fewChanges, manyChanges = 16, 2048

// order decides when the changes to one unit may execute.
type order struct {
	mu sync.Mutex // guards all below, and Lane.running and Call.place
	// now is the number of the last change. floor is the change number at which this gateway last became the owner.
	// Earlier writes are unknown here, so a session that has not been seen alive since then must be pinged before it
	// writes. Invariant: 1 <= floor <= now.
	now, floor uint64
	// open has the lanes that are not closed.
	open []*Lane
	// running has the calls with an effect that are executing, including those of closed lanes. Invariant:
	// running[c.place] == c.
	running []*Call
	// needsReroute says that a call was blocked, so the next leave must trigger a reroute.
	needsReroute bool
	// recent has the latest changes, oldest first. Invariant: len(recent) <= 2*keep.
	recent []change
	// keep is how many changes remain when a full recent is trimmed.
	keep int
	// forgotten is the number of the last change that was dropped from recent. All changes after the number switched
	// came from one lane, so that lane can usually skip the search of recent.
	forgotten, switched uint64
}

// change is a command that was admitted to modify the bytes from off to end.
type change struct {
	number   uint64
	lane     *Lane
	off, end int64
}

// verdict is the result of order.enter.
type verdict uint8

const (
	// admitted means that the call may execute.
	admitted verdict = iota
	// blocked means that the call must be held and routed again.
	blocked
	// doubted means that the call may be a late write, so its host must be pinged.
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

// lanes returns a copy of the list of open lanes.
func (o *order) lanes() []*Lane {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.open)
}

// has says whether a host has an open lane.
func (o *order) has(host string) bool {
	return slices.ContainsFunc(o.lanes(), func(l *Lane) bool { return l.host == host })
}

// lastChange returns the number of the last change.
func (o *order) lastChange() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.now
}

// inherit raises floor when this gateway becomes the owner, because another gateway may have changed any block until
// now.
func (o *order) inherit() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.now++
	o.floor = o.now
}

// enter decides whether a call with an effect may execute now. If it is admitted, the caller must call leave later.
func (o *order) enter(c *Call) verdict {
	o.mu.Lock()
	defer o.mu.Unlock()
	l := c.lane
	if c.stale() || l.closed.Load() || o.blocks(c) {
		o.needsReroute = true
		return blocked
	}
	if c.span.Off < c.span.End {
		proven := l.proven.Load()
		if (proven < o.floor || o.mayBeLate(c, proven)) && !attach.TrustLateWrites.Planted() { // only tests plant that bug
			return doubted
		}
		o.now++
		o.note(change{o.now, l, c.span.Off, c.span.End})
	}
	c.entered, c.runningIndex, o.running = true, len(o.running), append(o.running, c)
	l.running++
	return admitted
}

// blocks reports whether an overlapping change is executing on another lane.
func (o *order) blocks(c *Call) bool {
	return len(o.running) > c.lane.running && slices.ContainsFunc(o.running, func(r *Call) bool {
		return r.lane != c.lane && c.span.overlaps(r.span.Off, r.span.End)
	})
}

// mayBeLate reports whether another lane may have changed the blocks of c after change number proven.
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

// leave removes a call from running. It reports whether any call was blocked since the last leave.
func (o *order) leave(c *Call) (awaited bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	last := o.running[len(o.running)-1]
	o.running[c.runningIndex], last.runningIndex = last, c.runningIndex
	o.running, c.entered = o.running[:len(o.running)-1], false
	c.lane.running--
	awaited, o.needsReroute = o.needsReroute, false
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

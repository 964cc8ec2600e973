package volume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// During a move, clients keep writing to a segment, but it can switch to its copy in the new pool only while it equals
// the newest snapshot that was copied. So the owner works in rounds: it makes a snapshot, copies it, and checks for
// newer changes. If that takes several rounds, it delays the segment's writes more and more. Once a round has been
// short, it blocks the writes during the next round, and then all requests during the switch. If that round takes too
// long, the writes are released again.
//
// Most segments of a large volume are idle, and a round for each would take longer than copying them. So the segments
// of a batch that nobody has changed since the newest snapshot switch together, and only the others get rounds.

var (
	// writeDelay is the growing delay of each change of the segment, from round writeDelayFrom on.
	writeDelay = timing.Backoff{First: 2 * time.Millisecond, Last: 128 * time.Millisecond}
	// holdTime is how long a round may block the changes. It grows from round longerHoldFrom on, so that the move also
	// finishes on slow disks.
	holdTime = timing.Backoff{First: 500 * time.Millisecond, Last: time.Minute}
)

const writeDelayFrom, longerHoldFrom = 2, 16

var switchedTogether = planted.MarkRare("move: several segments switch together")

// mover is an open's state for moves. current has the segments that are about to switch, or nil.
type mover struct {
	current atomic.Pointer[switchGate]
	// used says that this open has taken part in a move.
	used atomic.Bool
}

// switchGate delays or blocks the requests for some segments while these switch to their copies.
type switchGate struct {
	v        *Volume
	segments []gatedSegment
	delay    atomic.Int64
	// locks has a lock for each request in flight. A change locks its bytes. A read locks a negative offset of its own,
	// counted down by lastRead, so that reads and changes can be blocked separately.
	locks    rangeLocks
	lastRead atomic.Int64
}

// gatedSegment is the range [off, end) of a segment.
type gatedSegment struct {
	off, end int64
	// changed is set before a change takes its lock. So under a hold it covers all that have passed the gate.
	changed atomic.Bool
	// dropped says that the segment will not switch, so that its requests pass freely.
	dropped atomic.Bool
}

// installGate claims the copies of segments, and sends all their requests through a gate. The caller must remove it.
func (v *Volume) installGate(ctx context.Context, steps ...backend.MoveStep) (*switchGate, error) {
	if err := v.claimChunks(ctx, steps); err != nil {
		return nil, err
	}
	x := &switchGate{v: v, segments: make([]gatedSegment, len(steps))}
	for i, step := range steps {
		x.segments[i].off = int64(step.From.Index) * v.geometry.SegmentSize
		x.segments[i].end = x.segments[i].off + v.geometry.SegmentSize
	}
	if !v.pipeline.mover.current.CompareAndSwap(nil, x) {
		return nil, fmt.Errorf("%w: another segment of %q moves", backend.ErrBusy, v.name)
	}
	if err := x.awaitEarlier(ctx); err != nil {
		x.remove()
		return nil, err
	}
	return x, nil
}

func (x *switchGate) remove() { x.v.pipeline.mover.current.Store(nil) }

// notice reports whether a request touches any of the segments, and notes those that it changes.
func (x *switchGate) notice(r *Request) (touches bool) {
	for i := range x.segments {
		if s := &x.segments[i]; r.Off < s.end && s.off < r.Off+r.Len && !s.dropped.Load() {
			touches = true
			if r.Op != backend.OpRead {
				s.changed.Store(true)
			}
		}
	}
	return touches
}

// divert takes over a request that touches a segment, and reports whether it did. The request holds its lock until it
// is complete. x may be nil.
func (x *switchGate) divert(r *Request) bool {
	if x == nil || r.Op == backend.OpFlush || !x.notice(r) {
		return false
	}
	off, end, due := r.Off, r.Off+r.Len, time.Now().Add(time.Duration(x.delay.Load()))
	if r.Op == backend.OpRead {
		off = x.lastRead.Add(-1)
		end, due = off+1, time.Time{}
	}
	lock, earlier := x.locks.enqueue(off, end)
	r.crossed = func() { x.locks.unlock(lock) }
	x.v.resolvers.Go(func() {
		for _, other := range earlier {
			other.released.Wait()
		}
		time.Sleep(time.Until(due))
		r.pipeline.send(r)
	})
	return true
}

// awaitEarlier waits for the requests that were submitted before the crossing was installed, and so hold no lock.
func (x *switchGate) awaitEarlier(ctx context.Context) error {
	queued := &x.v.pipeline.queued
	last := queued.lastNumber()
	err := waits.PollFor(ctx, func() bool { return !queued.hasUpTo(last) })
	for i := 0; i < len(x.segments) && x.v.clone != nil && err == nil; i++ { // the writes of a flatten
		var unlock func()
		unlock, err = x.v.clone.locks.lockWithin(ctx, x.segments[i].off, x.segments[i].end)
		unlock()
	}
	return err
}

func (x *switchGate) hasChanged(ctx context.Context, step backend.MoveStep) (bool, error) {
	changed, err := x.findChanged(ctx, step)
	return changed[0], err
}

// findChanged asks the copysets which segments have changed since the snapshot that the first step's copy has. It takes
// the steps of all segments of the gate. A copy with another snapshot counts as changed.
func (x *switchGate) findChanged(ctx context.Context, steps ...backend.MoveStep) ([]bool, error) {
	since := steps[0].Since
	changed := each.Map(steps, func(step backend.MoveStep) bool { return step.Since != since })
	old := each.Map(steps, func(step backend.MoveStep) backend.Segment { return step.From })
	end := min(x.segments[len(steps)-1].end, roundUp(x.v.Size()))
	for i, off := 0, x.segments[0].off; i < len(steps) && off < end; {
		found, err := x.v.uncopied(ctx, since, old, off, end-off)
		if err != nil {
			return changed, err
		}
		for _, e := range found {
			off += e.Length
			for ; i < len(steps) && x.segments[i].off < off; i++ {
				changed[i] = changed[i] || !e.Hole
				if x.segments[i].end > off {
					break
				}
			}
		}
		if i < len(steps) && changed[i] { // the rest of its changes do not matter
			off = x.segments[i].end
			i++
		}
	}
	return changed, nil
}

// switchIdle switches those of some segments together that equal their copies. It returns the ones that are left.
func (c *snapshotCopier) switchIdle(ctx context.Context, v *Volume, indexes []backend.SegmentIndex) ([]backend.SegmentIndex, error) {
	all, err := c.advanceAll(ctx, indexes, false, nil)
	var steps []backend.MoveStep
	for _, step := range all {
		if step.Ticket != 0 {
			steps = append(steps, *step)
		}
	}
	if err != nil || len(steps) == 0 {
		return indexes, err
	}
	x, err := v.installGate(ctx, steps...)
	if err != nil {
		return indexes, err
	}
	defer x.remove()
	changed, err := x.findChanged(ctx, steps...)
	if err != nil {
		return indexes, c.conflictIfAdvanced(ctx, backend.MoveAdvance{Volume: v.id, Index: steps[0].From.Index}, steps[0], err)
	}
	idle := func() (idle []backend.MoveStep) {
		for i, step := range steps {
			if s := &x.segments[i]; changed[i] || s.changed.Load() && !planted.SwitchChanged.Planted() {
				s.dropped.Store(true)
			} else {
				idle = append(idle, step)
			}
		}
		return idle
	}
	if len(idle()) == 0 {
		return indexes, nil
	}
	budget := timing.Of(v.meta).Stretch(holdTime.First)
	h := new(hold)
	defer h.end()
	if err := h.begin(ctx, x, budget); err != nil || !h.keep(ctx, x, budget) {
		return indexes, err
	}
	switched, err := v.switchTo(c.planner, idle()...)
	if len(switched) > 1 {
		switchedTogether.Reached()
	}
	return slices.DeleteFunc(slices.Clone(indexes), func(index backend.SegmentIndex) bool { return slices.Contains(switched, index) }), err
}

// segmentMove is the state of the rounds that copy one segment. It is kept when the volume is opened again.
type segmentMove struct {
	*snapshotCopier
	index backend.SegmentIndex
	round int
	// last is how long the last round has taken.
	last time.Duration
}

// runRounds runs rounds until the segment has switched to its copy.
func (a *segmentMove) runRounds(ctx context.Context, v *Volume) error {
	step, err := a.advance(ctx, a.index)
	if err != nil {
		return err
	}
	x, err := v.installGate(ctx, step)
	if err != nil {
		return err
	}
	defer x.remove()
	for switched := false; !switched && err == nil; a.round++ {
		if a.round >= writeDelayFrom {
			x.delay.Store(int64(writeDelay.At(a.round - writeDelayFrom)))
		}
		step, switched, err = a.takeRound(ctx, x, step)
	}
	return a.conflictIfAdvanced(ctx, backend.MoveAdvance{Volume: v.id, Index: a.index}, step, err)
}

// takeRound copies what has changed since step. If it was able to block the changes for the whole round, it also
// switches the segment.
func (a *segmentMove) takeRound(ctx context.Context, x *switchGate, step backend.MoveStep) (_ backend.MoveStep, switched bool, _ error) {
	budget := timing.Of(a.of.meta).Stretch(holdTime.At(max(0, a.round-longerHoldFrom)))
	changed, err := x.hasChanged(ctx, step)
	h := new(hold)
	defer h.end()
	if err == nil && (!changed || a.last < budget) {
		if err = h.begin(ctx, x, budget); err == nil && !changed {
			changed, err = x.hasChanged(ctx, step)
		}
	}
	began, since := time.Now(), step.Since
	if err == nil && changed {
		err = a.planner.CutTransient(ctx, a.of.id)
	}
	if err == nil { // this also checks that the MDS and the new pool answer, before clients have to wait for them
		step, err = a.advance(ctx, a.index)
	}
	a.last = time.Since(began)
	if err == nil && step.Since != since && h.timer != nil {
		changed, err = x.hasChanged(ctx, step)
	}
	if err != nil || changed || !h.keep(ctx, x, budget) {
		return step, false, err
	}
	done, err := x.v.switchTo(a.planner, step)
	return step, len(done) > 0, err
}

// hold blocks the changes at a gate, and keeps the volume open, until its timer fires or end is called.
type hold struct {
	timer   *time.Timer
	release []func()
}

// begin blocks new changes, and waits for those in flight. On a full pool they end only by failing, but new changes
// would fail too, so the wait costs clients nothing.
func (h *hold) begin(ctx context.Context, x *switchGate, budget time.Duration) error {
	if !x.v.gate.enter() {
		return backend.ErrClosed
	}
	ctx, cancel := context.WithTimeout(ctx, 2*route.SpaceTimeout)
	defer cancel()
	unlock, err := x.locks.lockWithin(ctx, 0, math.MaxInt64)
	h.release = append(h.release, sync.OnceFunc(func() {
		unlock()
		x.v.gate.exit()
	}))
	if err != nil {
		return fmt.Errorf("%w: the writes of clients get no answer: %v", backend.ErrUnreachable, err)
	}
	h.timer = time.AfterFunc(budget, h.release[0])
	return nil
}

// keep blocks the reads too, and stops the timer, so that the hold lasts until end is called. It returns false if the
// timer has fired already.
func (h *hold) keep(ctx context.Context, x *switchGate, budget time.Duration) bool {
	if h.timer == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	unlock, err := x.locks.lockWithin(ctx, math.MinInt64, 0)
	h.release = append(h.release, unlock)
	return err == nil && h.timer.Stop()
}

func (h *hold) end() {
	if h.timer != nil {
		h.timer.Stop()
	}
	for _, release := range h.release {
		release()
	}
}

// claimChunks makes the copysets of the copies of segments refuse earlier opens.
func (v *Volume) claimChunks(ctx context.Context, steps []backend.MoveStep) error {
	if err := v.AwaitClaim(ctx); err != nil {
		return err
	}
	byCopyset := map[backend.CopysetID]backend.ChunkRef{}
	for i, step := range steps {
		// This open may not know a segment, if the answer to its allocation was lost. The first question also checks its epoch.
		if known := v.segments.get(step.From.Index); i == 0 || known == nil || !slices.Equal(known.Chunks, step.From.Chunks) {
			if _, err := v.segments.lookUp(ctx, question{topicSpace, step.From.Index}); err != nil {
				return err
			}
		}
		for _, c := range step.To.Chunks {
			byCopyset[c.Copyset] = c
		}
	}
	ctx, cancel := timing.Within(ctx, v.meta, graftTimeout)
	defer cancel()
	err := v.lease.fenceOn(ctx, slices.Collect(maps.Values(byCopyset)))
	if ctx.Err() != nil {
		return fmt.Errorf("%w: the new pool does not answer", backend.ErrUnreachable)
	}
	return err
}

// switchTo repeats the switch of segments until all outcomes are known, and returns those that have switched. The MDS refuses
// the others if somebody has just made a snapshot. If the volume is lost or closed first, all its requests fail.
func (v *Volume) switchTo(planner backend.MovePlanner, steps ...backend.MoveStep) (switched []backend.SegmentIndex, _ error) {
	// After the switch, a new owner would not raise the epoch on the old chunks, so they can no longer prove ownership.
	v.segments.excludeWitnesses(steps)
	v.pipeline.mover.used.Store(true)
	for n := 0; len(steps) > 0; n++ {
		if err := v.Lost(); err != nil {
			return switched, err
		}
		switch outcomes, err := planner.SwitchCopies(v.ctx, v.id, v.epoch, steps...); {
		case err == nil:
			for i, moved := range outcomes {
				now := steps[i].From
				if moved {
					now = steps[i].To
					switched = append(switched, now.Index)
				}
				v.segments.addSegment(&now)
			}
			steps = steps[len(outcomes):]
		case errors.Is(err, backend.ErrStaleEpoch), errors.Is(err, backend.ErrNotFound):
			v.router.FailAll(backend.ErrStaleEpoch)
		case !waits.Sleep(v.ctx, route.Pause(n)):
			v.router.FailAll(backend.ErrClosed)
		}
	}
	return switched, nil
}

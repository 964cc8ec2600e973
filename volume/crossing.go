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
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// During a move, clients keep writing to a segment, but it can switch to its copy in the new pool only while it equals
// the newest snapshot that was copied. So the owner works in rounds: it makes a snapshot, copies it, and checks for
// newer changes. If that takes several rounds, it delays the segment's writes more and more. Once a round has been
// short, it blocks the writes during the next round, and then all requests during the switch. If that round takes too
// long, the writes are released again.

var (
	// writeDelay is the growing delay of each change of the segment, from round writeDelayFrom on.
	writeDelay = timing.Backoff{First: 2 * time.Millisecond, Last: 128 * time.Millisecond}
	// holdTime is how long a round may block the changes. It grows from round longerHoldFrom on, so that the move also
	// finishes on slow disks.
	holdTime = timing.Backoff{First: 500 * time.Millisecond, Last: time.Minute}
)

const writeDelayFrom, longerHoldFrom = 2, 16

// mover is an open's state for moves. current is the segment that is about to switch, or nil.
type mover struct {
	current atomic.Pointer[switchGate]
	// used says that this open has taken part in a move.
	used atomic.Bool
}

// switchGate delays or blocks the requests for the segment [off, end) while that segment switches to its copy.
type switchGate struct {
	v        *Volume
	off, end int64
	delay    atomic.Int64
	// locks has a lock for each request in flight. A change locks its bytes. A read locks a negative offset of its own,
	// counted down by lastRead, so that reads and changes can be blocked separately.
	locks    rangeLocks
	lastRead atomic.Int64
}

// divert takes over a request that touches the segment, and reports whether it did. The request holds its lock until it
// is complete. x may be nil.
func (x *switchGate) divert(r *Request) bool {
	if x == nil || r.Op == backend.OpFlush || r.Off >= x.end || r.Off+r.Len <= x.off {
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
	if c := x.v.clone; c != nil && err == nil { // the writes of a flatten
		var unlock func()
		unlock, err = c.locks.lockWithin(ctx, x.off, x.end)
		unlock()
	}
	return err
}

func (x *switchGate) hasChanged(ctx context.Context, step backend.MoveStep) (bool, error) {
	found, err := x.v.uncopied(ctx, step.Since, []backend.Segment{step.From}, x.off, min(x.end, roundUp(x.v.Size()))-x.off)
	return len(found) != 1 || !found[0].Hole, err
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
	} else if err := v.claimChunks(ctx, step); err != nil {
		return err
	}
	x := &switchGate{v: v, off: int64(a.index) * v.geometry.SegmentSize, end: (int64(a.index) + 1) * v.geometry.SegmentSize}
	if !v.pipeline.mover.current.CompareAndSwap(nil, x) {
		return fmt.Errorf("%w: another segment of %q moves", backend.ErrBusy, v.name)
	}
	defer v.pipeline.mover.current.Store(nil)
	if err := x.awaitEarlier(ctx); err != nil {
		return err
	}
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
	if err = x.v.switchTo(a.planner, step); errors.Is(err, backend.ErrConflict) { // somebody has just made a snapshot
		return step, false, nil
	}
	return step, true, err
}

// hold blocks the changes of a segment, and keeps the volume open, until its timer fires or end is called.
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

// claimChunks makes the copysets of a segment's copy refuse earlier opens.
func (v *Volume) claimChunks(ctx context.Context, step backend.MoveStep) error {
	if err := v.AwaitClaim(ctx); err != nil {
		return err
	}
	// This open may not know the segment, if the answer to its allocation was lost.
	if _, err := v.segments.lookUp(ctx, question{topicSpace, step.From.Index}); err != nil {
		return err
	}
	byCopyset := map[backend.CopysetID]backend.ChunkRef{}
	for _, c := range step.To.Chunks {
		byCopyset[c.Copyset] = c
	}
	ctx, cancel := timing.Within(ctx, v.meta, graftTimeout)
	defer cancel()
	err := v.lease.fenceOn(ctx, slices.Collect(maps.Values(byCopyset)))
	if ctx.Err() != nil {
		return fmt.Errorf("%w: the new pool does not answer", backend.ErrUnreachable)
	}
	return err
}

// switchTo repeats the switch until its outcome is known. If the volume is lost or closed first, all its requests fail.
func (v *Volume) switchTo(planner backend.MovePlanner, step backend.MoveStep) error {
	// After the switch, a new owner would not raise the epoch on the old chunks, so they can no longer prove ownership.
	v.segments.excludeWitnesses(step.From.Index)
	v.pipeline.mover.used.Store(true)
	for n := 0; v.Lost() == nil; n++ {
		switch err := planner.SwitchCopy(v.ctx, v.id, v.epoch, step); {
		case err == nil:
			v.segments.addSegment(&step.To)
			return nil
		case errors.Is(err, backend.ErrConflict):
			v.segments.addSegment(&step.From)
			return err
		case errors.Is(err, backend.ErrStaleEpoch), errors.Is(err, backend.ErrNotFound):
			v.router.FailAll(backend.ErrStaleEpoch)
		case !waits.Sleep(v.ctx, route.Pause(n)):
			v.router.FailAll(backend.ErrClosed)
		}
	}
	return v.Lost()
}

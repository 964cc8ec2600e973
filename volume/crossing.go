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

// A segment can switch to its copy only while it equals the newest snapshot there. So the owner makes a snapshot and copies
// it, round after round, and slows the segment's writes if the rounds do not get shorter. Once a round has been short, it holds
// the writes during the next one, and then all requests during the switch. A round that takes too long lets them go again.

var (
	// brake delays each change of the segment, from the round brakeFrom on.
	brake = timing.Backoff{First: 2 * time.Millisecond, Last: 128 * time.Millisecond}
	// holdTime is how long a round may hold the changes. It grows from the round longerHoldFrom on, so that slow disks get there too.
	holdTime = timing.Backoff{First: 500 * time.Millisecond, Last: time.Minute}
)

const brakeFrom, longerHoldFrom = 2, 16

// mover has the segment that is about to switch.
type mover struct {
	current atomic.Pointer[crossing]
	// used says that this open has taken part in a move.
	used atomic.Bool
}

// crossing is the place at which the requests for the segment [off, end) can be slowed and held.
type crossing struct {
	v        *Volume
	off, end int64
	delay    atomic.Int64
	// Changes lock their bytes. Each read locks a negative offset of its own.
	locks    rangeLocks
	lastRead atomic.Int64
}

// divert takes a request that touches the segment. It keeps its lock until it is complete. x may be nil.
func (x *crossing) divert(r *Request) bool {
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

// awaitEarlier returns when the requests have ended that came before the crossing, and so have no lock.
func (x *crossing) awaitEarlier(ctx context.Context) error {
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

func (x *crossing) hasChanged(ctx context.Context, step backend.MoveStep) (bool, error) {
	found, err := x.v.uncopied(ctx, step, x.off, min(x.end, roundUp(x.v.Size()))-x.off)
	return len(found) != 1 || !found[0].Hole, err
}

// approach is the rounds of one segment. It outlasts an open.
type approach struct {
	*carrier
	index backend.SegmentIndex
	round int
	// last is how long the last round has taken.
	last time.Duration
}

// cross takes rounds until the segment has switched.
func (a *approach) cross(ctx context.Context, v *Volume) error {
	step, err := a.advance(ctx, backend.MoveAdvance{Index: a.index}, nil)
	if err != nil {
		return err
	} else if err := v.claimChunks(ctx, step); err != nil {
		return err
	}
	x := &crossing{v: v, off: int64(a.index) * v.geometry.SegmentSize, end: (int64(a.index) + 1) * v.geometry.SegmentSize}
	if !v.pipeline.mover.current.CompareAndSwap(nil, x) {
		return fmt.Errorf("%w: another segment of %q moves", backend.ErrBusy, v.name)
	}
	defer v.pipeline.mover.current.Store(nil)
	if err := x.awaitEarlier(ctx); err != nil {
		return err
	}
	for switched := false; !switched && err == nil; a.round++ {
		if a.round >= brakeFrom {
			x.delay.Store(int64(brake.At(a.round - brakeFrom)))
		}
		step, switched, err = a.takeRound(ctx, x, step)
	}
	return a.explain(ctx, backend.MoveAdvance{Volume: v.id, Index: a.index}, step, err)
}

// takeRound copies what has changed since a step. If it could hold the changes meanwhile, it switches the segment.
func (a *approach) takeRound(ctx context.Context, x *crossing, step backend.MoveStep) (_ backend.MoveStep, switched bool, _ error) {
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
	if err == nil { // it also shows that the MDS and the new pool answer, for which clients would wait during the switch
		step, err = a.advance(ctx, backend.MoveAdvance{Index: a.index}, nil)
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

// hold keeps back the changes of a segment, and keeps the volume open, until its time is up.
type hold struct {
	timer   *time.Timer
	release []func()
}

// begin waits for the changes in flight. On a full pool that takes until they fail, and later ones would fare no better.
func (h *hold) begin(ctx context.Context, x *crossing, budget time.Duration) error {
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

// keep holds the reads too, and lets the hold last until end. It returns false if its time was up.
func (h *hold) keep(ctx context.Context, x *crossing, budget time.Duration) bool {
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

// claimChunks has the copysets of a copy refuse earlier opens.
func (v *Volume) claimChunks(ctx context.Context, step backend.MoveStep) error {
	if err := v.AwaitClaim(ctx); err != nil {
		return err
	}
	// The answer to its allocation may have been lost.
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
	// After the switch, a new owner would not fence this open on the old chunks, so they prove nothing any more.
	v.segments.dismissWitnesses(step.From.Index)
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

package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/internal/copier"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// A segment moves to another pool while clients use it:
//
//  1. The MDS allocates new chunks, and from then on every change of the segment goes to both sets of chunks.
//  2. The data is copied piece by piece. Pieces and changes lock their ranges, so no piece lands on newer data.
//  3. Requests for the segment pause, while the MDS switches it to the new chunks.
//
// Until the switch, the old chunks have every acknowledged write. So a crash, a close or a fault of the other pool only
// costs the copy of this segment, and none of them fails a client's request.

const (
	// mirrorTimeout is how long a write to the new chunks may take. Clients wait for it, so the copy is then given up.
	mirrorTimeout = 5 * time.Second
	// moveDepth is how many pieces are copied at a time. A client's write queues behind all of them in the new pool.
	moveDepth = 8
)

// mover has the move of a segment that is under way.
type mover struct {
	current atomic.Pointer[segmentMove]
	// switches counts the segments whose switch has begun.
	switches atomic.Uint64
}

// segmentMove is one attempt to move the segment [off, end) of a volume.
type segmentMove struct {
	v        *Volume
	off, end int64
	// ctx ends when the attempt is given up, and its cause says why.
	ctx    context.Context
	giveUp context.CancelCauseFunc

	// Changes lock their bytes. Each read locks a negative offset of its own, so it waits only for a pause.
	locks    rangeLocks
	lastRead atomic.Int64
	// mirror has the new chunks while changes go there too. It changes only during a pause.
	mirror atomic.Pointer[backend.Segment]
}

// MoveSegment takes a segment to the pool that backend.Pools.BeginMove has given the volume, unless it is there
// already. The volume may be in use. After an error, the segment is whole in one of the pools, and the call may be
// repeated.
func (v *Volume) MoveSegment(ctx context.Context, index backend.SegmentIndex, progress Progress) error {
	if v.traits.Pools == nil || v.follows {
		return fmt.Errorf("move %q: %w", v.name, backend.ErrNotSupported)
	}
	if err := v.AwaitClaim(ctx); err != nil {
		return err
	}
	m := &segmentMove{v: v, off: int64(index) * v.geometry.SegmentSize, end: (int64(index) + 1) * v.geometry.SegmentSize}
	m.ctx, m.giveUp = context.WithCancelCause(ctx)
	defer m.giveUp(nil)
	if !v.pipeline.mover.current.CompareAndSwap(nil, m) {
		return fmt.Errorf("%w: another segment of %q moves", backend.ErrBusy, v.name)
	}
	defer v.pipeline.mover.current.Store(nil)
	// The answer to its allocation may have been lost.
	from, err := v.segments.lookUp(ctx, question{topicSpace, index})
	if err != nil {
		return err
	}
	to, err := v.traits.Pools.PrepareSegment(ctx, v.id, v.epoch, index)
	if errors.Is(err, backend.ErrExists) {
		return nil
	} else if err != nil {
		return err
	}
	if err := m.fill(&to, progress); err != nil {
		return cmp.Or(v.Lost(), context.Cause(m.ctx), err)
	}
	return m.switchOver(from, &to)
}

// pause waits for the segment's requests in flight, and holds later ones back until resume.
func (m *segmentMove) pause() (resume func()) {
	all := m.locks.lock(math.MinInt64, math.MaxInt64)
	return func() { m.locks.unlock(all) }
}

// fill copies the segment's data to the new chunks, and keeps them equal to the old ones from then on.
func (m *segmentMove) fill(to *backend.Segment, progress Progress) error {
	// Earlier requests took no locks.
	last := m.v.pipeline.queued.lastNumber()
	if err := waits.PollFor(m.ctx, func() bool { return !m.v.pipeline.queued.hasUpTo(last) }); err != nil {
		return err
	}
	resume := m.pause()
	m.mirror.Store(to)
	resume()
	return copier.Job{
		From: copier.Checkpoint{Next: m.off}, End: min(m.end, roundUp(m.v.Size())), Piece: bulkPiece, Depth: moveDepth, Thick: true,
		List: func(ctx context.Context, off, length int64) ([]copier.Extent, error) {
			return copier.WithoutHoles(m.v.walker.ownExtents(ctx, off, length, bulkPage, nil))
		},
		Read: func(ctx context.Context, off, length int64, use copier.Use) ([]copier.Range, error) {
			return nil, m.copyPiece(ctx, off, off+length, use)
		},
		Write: func(_ context.Context, data []byte, off int64) error {
			m.writeMirror(&Request{Op: backend.OpWrite, Off: off, Len: int64(len(data)), Data: data, Arrived: Now()})
			return m.ctx.Err()
		},
	}.RunCounted(m.ctx, progress)
}

func (m *segmentMove) copyPiece(ctx context.Context, off, end int64, use copier.Use) error {
	if !m.v.gate.enter() {
		return backend.ErrClosed
	}
	defer m.v.gate.exit()
	defer m.locks.unlock(m.locks.lock(off, end))
	piece := &Request{Op: backend.OpWrite, Off: off, Len: end - off, Data: make([]byte, end-off), Arrived: Now(), Wanted: ctx}
	read := parts{of: piece}
	m.v.pipeline.submitPart(read.add(backend.OpRead, off, piece.Len, piece.Data))
	if err := read.wait(); err != nil {
		return err
	}
	return use(piece.Data, off)
}

// writeMirror applies a change to the new chunks, if they are being filled. A failure ends the attempt.
func (m *segmentMove) writeMirror(r *Request) {
	to := m.mirror.Load()
	if to == nil || m.ctx.Err() != nil {
		return
	}
	defer time.AfterFunc(mirrorTimeout, func() {
		m.giveUp(fmt.Errorf("%w: the new pool has not taken a write within %v", backend.ErrUnreachable, mirrorTimeout))
	}).Stop()
	off, end, all := max(r.Off, m.off), min(r.Off+r.Len, m.end), parts{of: r}
	part := all.add(r.Op, off, end-off, nil)
	if part.Flags, part.Wanted, part.mirror = r.Flags, m.ctx, to; r.Op == backend.OpWrite {
		part.Data = r.Data[off-r.Off : end-r.Off]
	}
	m.v.pipeline.submitPart(part)
	if err := all.wait(); err != nil {
		m.giveUp(fmt.Errorf("%w: write to the new pool: %v", backend.ErrUnreachable, err))
	}
}

// divert takes a client's request over if it touches the segment. m may be nil.
func (m *segmentMove) divert(r *Request) bool {
	if m == nil || r.own || r.Op == backend.OpFlush || r.Off >= m.end || r.Off+r.Len <= m.off {
		return false
	}
	off, end := r.Off, r.Off+r.Len
	if r.Op == backend.OpRead {
		off = m.lastRead.Add(-1)
		end = off + 1
	}
	lock, earlier := m.locks.enqueue(off, end)
	m.v.resolvers.Go(func() {
		for _, other := range earlier {
			other.released.Wait()
		}
		m.serve(r)
		m.locks.unlock(lock)
		r.complete()
	})
	return true
}

func (m *segmentMove) serve(r *Request) {
	all := parts{of: r}
	part := all.add(r.Op, r.Off, r.Len, r.Data)
	part.Flags = r.Flags
	if m.v.pipeline.submitPart(part); r.Op.Changes() {
		m.writeMirror(r)
	}
	if err := all.wait(); err != nil {
		if r.fail(err); r.Op.Changes() { // the two sets of chunks may differ now
			m.giveUp(fmt.Errorf("%w: a client's change has failed during the copy: %v", backend.ErrConflict, err))
		}
	}
	r.data.Store(all.data.Load())
}

// switchOver makes the new chunks those of the segment.
func (m *segmentMove) switchOver(from, to *backend.Segment) error {
	v := m.v
	// Clients wait for the MDS during the pause, so it must not begin while none answers.
	if _, err := v.meta.Segment(m.ctx, v.id, from.Index); err != nil {
		return cmp.Or(context.Cause(m.ctx), err)
	}
	if !v.gate.enter() {
		return backend.ErrClosed
	}
	defer v.gate.exit()
	// After the switch, a new owner would not fence this open on the old chunks, so they prove nothing any more.
	v.segments.dismissWitnesses(from.Index)
	defer m.pause()()
	m.mirror.Store(nil)
	err := context.Cause(m.ctx)
	if err == nil {
		v.pipeline.mover.switches.Add(1)
		err = m.commit(*to)
	}
	if err != nil {
		v.segments.addSegment(from)
		return err
	}
	v.segments.addSegment(to)
	return nil
}

// commit repeats the switch until its outcome is known. If the volume is lost or closed first, all its requests fail.
func (m *segmentMove) commit(to backend.Segment) error {
	v := m.v
	for n := 0; ; n++ {
		switch err := v.traits.Pools.SwitchSegment(v.ctx, v.id, v.epoch, to); {
		case err == nil, errors.Is(err, backend.ErrConflict):
			return err
		case errors.Is(err, backend.ErrStaleEpoch), errors.Is(err, backend.ErrNotFound):
			v.router.FailAll(backend.ErrStaleEpoch)
		case !await.Sleep(v.ctx, route.Pause(n)):
			v.router.FailAll(backend.ErrClosed)
		}
		if err := v.Lost(); err != nil {
			return err
		}
	}
}

// extents repeats a listing that has met the old chunks of a segment which was switched meanwhile.
func (mv *mover) extents(dst []backend.Extent, list func() ([]backend.Extent, error)) ([]backend.Extent, error) {
	var last [1]backend.Extent // a listing may extend it
	tail := dst[max(len(dst), 1)-1:]
	for copy(last[:], tail); ; copy(tail, last[:]) {
		before := mv.switches.Load()
		if m := mv.current.Load(); m != nil { // wait for a switch that was counted before
			off := m.lastRead.Add(-1)
			m.locks.unlock(m.locks.lock(off, off+1))
		}
		if found, err := list(); !errors.Is(err, backend.ErrStaleEpoch) || mv.switches.Load() == before {
			return found, err
		}
	}
}

// reportMoved precedes the close of an open that has moved segments. If the metadata were restored meanwhile, nobody else
// knows the new chunks, and the restore itself ends the move's task, usually before the next renewal.
func (v *Volume) reportMoved() {
	if v.pipeline.mover.switches.Load() == 0 || v.traits.Resumer == nil || v.Lost() != nil || !v.gate.enter() {
		return
	}
	defer v.gate.exit()
	ctx, cancel := context.WithTimeout(v.ctx, resumeTimeout)
	defer cancel()
	if updates, err := v.meta.Renew(ctx, []backend.Open{v.State()}); err != nil || len(updates) != 1 || !updates[0].Resume {
		return
	}
	// The MDS may have to hear of the new pool first. Afterwards, a switch that the restore has interrupted can end.
	for n := 0; v.resumer.resume(ctx, v.traits.Resumer) != nil || v.pipeline.mover.current.Load() != nil; n++ {
		if !await.Sleep(ctx, route.Pause(n)) {
			return
		}
	}
}

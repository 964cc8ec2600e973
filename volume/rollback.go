package volume

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
)

// A rollback has up to rollbackDepth copies of rollbackPiece bytes under way.
const (
	rollbackDepth = 32
	rollbackPiece = 256 << 10
)

// RollBack writes what a snapshot shows over all that has changed since, and flushes. Beyond the end of the
// snapshot, that is zeros. Nobody else may use the volume. After an error it is a mixture of both, until a
// rollback succeeds.
func (v *Volume) RollBack(ctx context.Context, snapshot *Volume) error {
	layers, ok := v.chunks.(backend.Layers)
	if of, version := snapshot.id.Split(); !ok || of != v.id || version == 0 {
		return fmt.Errorf("%w: %q is no snapshot of %q", backend.ErrInvalid, snapshot.name, v.name)
	}
	if err := v.AwaitClaim(ctx); err != nil { // an earlier owner may still change something
		return err
	}
	copies, running := errgroup.WithContext(ctx)
	copies.SetLimit(rollbackDepth)
	r := rollback{to: v, from: snapshot, layers: layers, copies: copies}
	var err error
	for _, s := range v.allSegments() {
		if err = r.segment(running, s); err != nil {
			break
		}
	}
	if err := cmp.Or(copies.Wait(), err); err != nil {
		return err
	}
	return v.await(ctx, &Request{Op: backend.OpFlush})
}

func (v *Volume) allSegments() (all []*backend.Segment) {
	for s := v.lease.segments.next(0); s != nil; s = v.lease.segments.next(s.Index + 1) {
		if all = append(all, s); s.Index+1 == 0 {
			break
		}
	}
	return all
}

// await serves r. When ctx ends first, r still belongs to the volume.
func (v *Volume) await(ctx context.Context, r *Request) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	done := make(completions, 1)
	r.Wanted, r.Done = ctx, done
	v.Submit(r)
	select {
	case <-done:
		return r.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}

type rollback struct {
	to, from *Volume
	layers   backend.Layers
	copies   *errgroup.Group
}

func (r rollback) segment(ctx context.Context, s *backend.Segment) error {
	g := r.to.geometry
	if r.from.lease.segments.get(s.Index) == nil {
		return r.zero(ctx, int64(s.Index)*g.SegmentSize, (int64(s.Index)+1)*g.SegmentSize)
	}
	for i, chunk := range s.Chunks {
		changes, err := r.layers.Changes(ctx, r.from.id, chunk)
		if err != nil {
			return err
		}
		p := place{Segment: s.Index, Chunk: i}
		for _, e := range changes {
			if p.Len = e.Length; !e.Hole {
				r.startCopies(ctx, p)
			}
			p.ChunkOff += e.Length
		}
	}
	return nil
}

func (r rollback) startCopies(ctx context.Context, p place) {
	for p.Len > 0 {
		off, n := offsetOf(r.to.geometry, p)
		n = min(n, rollbackPiece)
		r.copies.Go(func() error { return r.copy(ctx, off, off+n) })
		p.ChunkOff, p.Len = p.ChunkOff+n, p.Len-n
	}
}

func (r rollback) copy(ctx context.Context, off, end int64) error {
	n := min(end, r.from.Size()) - off
	if n <= 0 {
		return r.zero(ctx, off, end)
	}
	data := make([]byte, n)
	if err := r.from.await(ctx, &Request{Op: backend.OpRead, Off: off, Len: n, Data: data}); err != nil {
		return err
	}
	if !slices.ContainsFunc(data, func(b byte) bool { return b != 0 }) {
		return r.zero(ctx, off, end)
	}
	if err := r.to.await(ctx, &Request{Op: backend.OpWrite, Off: off, Len: n, Data: data}); err != nil {
		return err
	}
	return r.zero(ctx, off+n, end)
}

func (r rollback) zero(ctx context.Context, off, end int64) error {
	if end = min(end, r.to.Size()); off >= end {
		return nil
	}
	return r.to.await(ctx, &Request{Op: backend.OpZero, Off: off, Len: end - off})
}

package volume

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
)

// RollBack writes what a snapshot shows over all that has changed since, and flushes. Beyond the end of the
// snapshot, that is zeros. Nobody else may use the volume. After an error it is a mixture of both, until a
// rollback succeeds.
func (v *Volume) RollBack(ctx context.Context, snapshot *Volume, progress Progress) error {
	since, err := NewBaseline(ctx, v.meta, snapshot.name)
	if err != nil {
		return err
	}
	changes := func(ctx context.Context, off, length int64) ([]backend.Extent, error) {
		return v.Changes(ctx, since, off, length, bulkPage, nil)
	}
	copies := bulk{size: v.Size(), list: changes, work: rollback{to: v, from: snapshot}.copy}
	if err := copies.run(ctx, progress); err != nil {
		return err
	}
	return v.await(ctx, &Request{Op: backend.OpFlush})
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

type rollback struct{ to, from *Volume }

func (r rollback) copy(ctx context.Context, off, end int64) error {
	n := min(end, r.from.Size()) - off
	if n <= 0 {
		return r.zero(ctx, off, end)
	}
	data := make([]byte, n)
	if err := r.from.await(ctx, &Request{Op: backend.OpRead, Off: off, Len: n, Data: data}); err != nil {
		return err
	}
	if isZero(data) {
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

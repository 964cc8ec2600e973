package volume

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// resumeTimeout bounds a try to resume. Meta asks for the next one with the next renewal.
	resumeTimeout = 10 * time.Second
	// resumedAtOnce is how many segments go to Meta in one call.
	resumedAtOnce = 256
)

// resumeSoon tells Meta of this open in the background: it was restored from a backup, and does not
// know what has happened since.
func (v *Volume) resumeSoon() {
	meta := v.traits.Resumer
	if meta == nil || !v.Replicated() || !v.enter() {
		return
	}
	if !v.resuming.CompareAndSwap(false, true) {
		v.exit()
		return
	}
	v.resolvers.Go(func() {
		defer v.exit()
		defer v.resuming.Store(false)
		ctx, cancel := context.WithTimeout(v.ctx, resumeTimeout)
		defer cancel()
		switch err := v.resume(ctx, meta); {
		case err == nil:
			v.log.Info("the MDS was restored, and knows again that the volume is open here", "volume", v.name)
		case errors.Is(err, backend.ErrStaleEpoch):
			v.router.FailAll(err)
		case ctx.Err() == nil:
			v.log.Warn("the MDS was restored, and cannot be told yet that the volume is open here", "volume", v.name, "error", err)
		}
	})
}

// resume has Meta take this open and its segments back.
func (v *Volume) resume(ctx context.Context, meta backend.Resumer) error {
	// The copysets know whether there was a later open. Without segments, nothing can be lost.
	if len(v.lease.witnessesFrom(0, 1)) > 0 {
		if err := v.prove(ctx); err != nil {
			return err
		}
	}
	known, err := v.meta.Segments(ctx, v.id)
	if err != nil && !errors.Is(err, backend.ErrNotFound) { // the volume may be newer than the backup
		return err
	}
	r := backend.Resumption{Volume: v.id, Epoch: v.epoch, Owner: v.owner, Size: v.Size(), Opened: *v.opened.Load()}
	r.Flattened = v.clone != nil && v.clone.flat.Load()
	missing := v.lease.segments.without(known)
	for page := range slices.Chunk(missing, resumedAtOnce) {
		r.Segments, r.More = page, true
		if err := meta.ResumeVolume(ctx, r); err != nil {
			return err
		}
	}
	r.Segments, r.More = nil, false
	return meta.ResumeVolume(ctx, r)
}

// without returns the segments of the table that are not among known, which are sorted.
func (t *segmentTable) without(known []backend.Segment) (rest []backend.Segment) {
	for s := t.next(0); s != nil; s = t.next(s.Index + 1) {
		for len(known) > 0 && known[0].Index < s.Index {
			known = known[1:]
		}
		if len(known) == 0 || known[0].Index != s.Index {
			rest = append(rest, *s)
		}
		if s.Index == math.MaxUint32 {
			break
		}
	}
	return rest
}

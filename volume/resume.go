package volume

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// resumeTimeout bounds one attempt to resume. After a failure, Meta asks again in its answer to the next renewal.
	resumeTimeout = 10 * time.Second
	// resumedAtOnce is how many segments go to Meta in one call.
	resumedAtOnce = 256
)

// resumer tells a restored MDS about this open and its segments, one attempt at a time.
type resumer struct {
	*common
	gate       *gate
	segments   *segmentMap
	attributes *attributes
	lease      *lease
	clone      *clone

	owner    string      // see Options
	resuming atomic.Bool // resume runs
}

// resumeSoon reports this open to Meta in the background. It is called when the metadata were restored from a backup,
// and so may not know the open or its segments.
func (rs *resumer) resumeSoon() {
	meta := rs.traits.Resumer
	if meta == nil || !rs.replicated() || !rs.gate.enter() {
		return
	}
	if !rs.resuming.CompareAndSwap(false, true) {
		rs.gate.exit()
		return
	}
	rs.resolvers.Go(func() {
		defer rs.gate.exit()
		defer rs.resuming.Store(false)
		ctx, cancel := context.WithTimeout(rs.ctx, resumeTimeout)
		defer cancel()
		switch err := rs.resume(ctx, meta); {
		case err == nil:
			rs.log.Info("the MDS was restored, and knows again that the volume is open here", "volume", rs.name)
		case errors.Is(err, backend.ErrStaleEpoch):
			rs.router.FailAll(err)
		case ctx.Err() == nil:
			rs.log.Warn("the MDS was restored, and cannot be told yet that the volume is open here", "volume", rs.name, "error", err)
		}
	})
}

// resume sends Meta this open, and the segments that the restored metadata lack.
func (rs *resumer) resume(ctx context.Context, meta backend.Resumer) error {
	// First make sure that there was no later open, which only the copysets know. A volume without segments has nothing
	// to lose.
	if len(rs.segments.witnessesFrom(0, 1)) > 0 {
		if err := rs.lease.prove(ctx); err != nil {
			return err
		}
	}
	known, err := rs.meta.Segments(ctx, rs.id)
	if err != nil && !errors.Is(err, backend.ErrNotFound) { // the volume may be newer than the backup
		return err
	}
	r := backend.Resumption{Volume: rs.id, Epoch: rs.epoch, Owner: rs.owner, Size: rs.attributes.size.Load(), Opened: *rs.attributes.opened.Load(), KnowsPools: true}
	r.Flattened = rs.clone != nil && rs.clone.flat.Load()
	missing := rs.segments.without(known)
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
		if len(known) == 0 || known[0].Index != s.Index || !slices.Equal(known[0].Chunks, s.Chunks) {
			rest = append(rest, *s)
		}
		if s.Index == math.MaxUint32 {
			break
		}
	}
	return rest
}

package curvebs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A chunk has the sn of its last write. To read a snapshot, the client asks each chunk for its sns, confirms that the
// snapshot still exists, and then reads by the sn that the chunk had in the snapshot. Such a read returns exactly that
// data or fails. So a snapshot that is deleted under its reader causes errors, and never holes or newer data.

// view is what this client knows of a snapshot or a bookmark.
type view struct {
	sn       uint64
	opens    atomic.Int64
	segments sync.Map // a *viewedSegment for each backend.SegmentIndex
	// marks are those of a bookmark, once they were read.
	marks atomic.Pointer[marks]
}

// viewedSegment has the sn that each chunk of a segment has in a snapshot, or 0 for a missing chunk. mu guards sns,
// which is fetched once.
type viewedSegment struct {
	mu  waits.Mutex
	sns []uint64
}

func (f *file) viewAt(sn uint32) *view {
	v, known := f.views.Load(sn)
	if !known {
		v, _ = f.views.LoadOrStore(sn, &view{sn: uint64(sn)})
	}
	return v.(*view)
}

func errSnapshotGone(f *file) error {
	return fmt.Errorf("%w: the snapshot of volume %q was deleted, or a client without an MDS has written into it: make a new one", backend.ErrStaleEpoch, f.name())
}

// presentSNs returns the sn of a chunk and that of its copy for a snapshot, with all writes that were acknowledged.
func (c *chunks) presentSNs(ctx context.Context, chunk backend.ChunkRef) (sns []uint64, err error) {
	err = throughElection(ctx, func() error {
		return c.atLeader(ctx, chunk.Copyset, func(ctx context.Context, s *server) (err error) {
			if c.readIndexOf(chunk.Copyset).forRead(s, false) == nil {
				sns, err = c.confirmedSNs(ctx, s, chunk)
			} else {
				sns, err = snsAt(ctx, s, chunk)
			}
			return err
		})
	})
	return sns, err
}

// newestUpTo returns the highest of some sns that is not above a limit, or 0.
func newestUpTo(sns []uint64, limit uint64) (newest uint64) {
	for _, sn := range sns {
		if sn <= limit {
			newest = max(newest, sn)
		}
	}
	return newest
}

// segmentSNs returns the sns of a segment's chunks in a snapshot. The caller must not change them.
func (c *chunks) segmentSNs(ctx context.Context, f *file, v *view, index backend.SegmentIndex) ([]uint64, error) {
	stored, _ := v.segments.LoadOrStore(index, new(viewedSegment))
	viewed := stored.(*viewedSegment)
	if !viewed.mu.Acquire(ctx) {
		return nil, fmt.Errorf("%w: %w", backend.ErrUnreachable, context.Cause(ctx))
	}
	defer viewed.mu.Unlock()
	if viewed.sns != nil {
		return viewed.sns, nil
	}
	segments, err := c.askSegments(ctx, f, index, index+1, 1, false)
	sns := make([]uint64, f.geometry.ChunksPerSegment())
	var calls errgroup.Group
	calls.SetLimit(callsAtOnce)
	for _, segment := range segments {
		for i, chunk := range segment.Chunks {
			calls.Go(func() error {
				all, err := c.presentSNs(ctx, chunk)
				sns[i] = newestUpTo(all, v.sn)
				return err
			})
		}
	}
	if err = errors.Join(err, calls.Wait()); err != nil {
		return nil, err
	}
	// Once the snapshot is being deleted, a chunk that was overwritten looks as if it had been missing.
	switch found, _, err := c.snapshotAtMDS(ctx, f); {
	case isUnanswered(err):
		return nil, deniedAsUnreachable(err)
	case found.GetSn() != v.sn || found.GetState() == curvepb.StatePurging:
		return nil, errSnapshotGone(f)
	}
	viewed.sns = sns
	return sns, nil
}

// snIn returns the sn of a chunk in a volume or a snapshot, 0 if it is missing there.
func (c *chunks) snIn(ctx context.Context, f *file, id backend.VolumeID, chunk backend.ChunkRef) (uint64, error) {
	_, sn := id.Split()
	if sn == 0 {
		all, err := c.presentSNs(ctx, chunk)
		return slices.Max(append(all, 0)), err
	}
	sns, err := c.segmentSNs(ctx, f, f.viewAt(sn), f.segmentOf(chunk))
	if err != nil {
		return 0, err
	}
	return sns[chunkPosition(chunk.ID)%int64(len(sns))], nil
}

// serveSnapshot is serve for a snapshot.
func (c *chunks) serveSnapshot(ctx context.Context, leader *server, op *backend.Op) error {
	f, err := c.files.get(op.Volume)
	switch {
	case op.Kind.Changes():
		return fmt.Errorf("%w: it is a snapshot", backend.ErrReadOnly)
	case err != nil:
		return errRemoved
	case op.Len == 0:
		return nil
	}
	sn, err := c.snIn(ctx, f, op.Volume, op.Chunk)
	op.Hole = sn == 0
	if err != nil || op.Hole {
		clear(op.Data)
		return err
	}
	from := op.Off &^ (defaultBlockSize - 1)
	r := request(curvepb.OpReadSnapshot, nil, op.Chunk, from, (op.Off+op.Len-from+defaultBlockSize-1)&^(defaultBlockSize-1))
	r.Sn = &sn
	var answer curvepb.ChunkResponse
	call := &brpc.Call{Method: curvepb.ReadSnapshot, Request: r, Response: &answer, Into: op.Data, Skip: int(op.Off - from)}
	switch _, err := leader.do(ctx, call); {
	case err != nil:
		return callError(leader, err)
	case answer.GetStatus() == curvepb.NoChunk:
		_, version := op.Volume.Split()
		f.viewAt(version).segments.Delete(f.segmentOf(op.Chunk)) // or every later reader would fail too
		return errSnapshotGone(f)
	case answer.GetStatus() != curvepb.OK:
		return chunkError(leader, answer.GetStatus())
	case call.Received != int(r.GetSize()):
		return fmt.Errorf("%w: %v answers a read of %d bytes with %d", backend.ErrIO, leader, r.GetSize(), call.Received)
	}
	return nil
}

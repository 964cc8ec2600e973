package chunkserver

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// A reply to GetExtents takes no further chunks after surveyTime, or once fragmented chunks have added surveyRuns runs.
const (
	surveyTime = 200 * time.Millisecond
	surveyRuns = 16 << 10
)

// GetExtents implements pb.ChunkServer.
func (c *control) GetExtents(ctx context.Context, req *pb.GetExtentsRequest) (*pb.GetExtentsReply, error) {
	if n := len(req.GetMoreChunks()); n > maxChunksPerCall || n != len(req.GetMoreCopysets()) {
		return nil, fmt.Errorf("%w: %d further chunks with %d copysets, at most %d", backend.ErrInvalid, n, len(req.GetMoreCopysets()), maxChunksPerCall)
	}
	confirmed := confirmedLeaders{}
	extents, err := c.extentsOf(ctx, confirmed, req, refOf(req.GetChunk()), req.GetOffset(), req.GetLength())
	if err != nil {
		return nil, err
	}
	reply := &pb.GetExtentsReply{FirstHole: len(extents) > 0 && extents[0].Hole, KnowsUpTo: true, MoreRuns: c.moreRuns(ctx, confirmed, req)}
	for _, e := range extents {
		reply.Lengths = append(reply.Lengths, e.Length)
	}
	return reply, nil
}

// confirmedLeaders has the replicas whose leadership a quorum has confirmed during one call.
type confirmedLeaders map[backend.CopysetID]replica

// confirm returns the replica of a copyset once it is known to lead.
func (l confirmedLeaders) confirm(ctx context.Context, c *control, id backend.CopysetID) (replica, error) {
	if r := l[id]; r != nil {
		return r, nil
	}
	r, err := c.replicas.find(id)
	if err != nil {
		return nil, err
	}
	if err := r.Confirm(ctx); err != nil {
		return nil, err
	}
	l[id] = r
	return r, nil
}

// extentsOf answers the question of req for one chunk.
func (c *control) extentsOf(ctx context.Context, confirmed confirmedLeaders, req *pb.GetExtentsRequest, ref backend.ChunkRef, off, length int64) ([]backend.Extent, error) {
	if err := ref.CheckRange(off, length); err != nil {
		return nil, err
	}
	r, err := confirmed.confirm(ctx, c, ref.Copyset)
	if err != nil {
		return nil, err
	}
	if req.GetChanges() {
		volume, since := backend.VolumeID(req.GetVolume()).Split()
		return changesOf(ctx, r, volume.At(min(req.GetUpTo(), backend.MaxVersion)), since, ref)
	}
	return r.Extents(ctx, backend.VolumeID(req.GetVolume()), ref, off, length, nil)
}

// changesOf is r.Changes, without a look at each block of a chunk that has no layers.
func changesOf(ctx context.Context, r replica, view backend.VolumeID, since uint32, ref backend.ChunkRef) ([]backend.Extent, error) {
	if quick, ok := r.(interface {
		Unlayered(context.Context, backend.VolumeID, uint32, backend.ChunkRef) (bool, error)
	}); ok {
		if unlayered, err := quick.Unlayered(ctx, view, since, ref); unlayered || err != nil {
			return backend.AppendExtent(nil, ref.Size, true), err
		}
	}
	return r.Changes(ctx, view, since, ref)
}

// moreRuns describes the further chunks of req.
func (c *control) moreRuns(ctx context.Context, confirmed confirmedLeaders, req *pb.GetExtentsRequest) (runs []int64) {
	began := time.Now()
	for i, id := range req.GetMoreChunks() {
		ref := backend.ChunkRef{ID: backend.ChunkID(id), Copyset: backend.CopysetID(req.GetMoreCopysets()[i]), Size: req.GetChunk().GetSize()}
		extents, err := c.extentsOf(ctx, confirmed, req, ref, 0, ref.Size)
		if err != nil {
			extents = []backend.Extent{{}}
		}
		for _, e := range extents {
			if e.Hole {
				e.Length = -e.Length
			}
			runs = append(runs, e.Length)
		}
		if len(runs)-i > surveyRuns || time.Since(began) > surveyTime {
			break
		}
	}
	return runs
}

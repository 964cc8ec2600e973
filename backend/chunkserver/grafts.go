package chunkserver

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/moves"
)

// findForMove returns a replica whose peers all know grafts. The MDS begins no copy before that, but this server may hear
// of it a heartbeat later.
func (c *control) findForMove(id uint32) (replica, error) {
	r, err := c.replicas.find(backend.CopysetID(id))
	if err == nil && c.require(version.Grafts, r.Status()) != nil {
		err = fmt.Errorf("%w: this chunkserver has not heard yet that all others are upgraded", backend.ErrBusy)
	}
	return r, err
}

// AdoptSnapshot implements pb.ChunkServer.
func (c *control) AdoptSnapshot(ctx context.Context, req *pb.AdoptSnapshotRequest) (*pb.AdoptSnapshotReply, error) {
	r, err := c.findForMove(req.GetCopyset())
	if err != nil {
		return nil, err
	}
	has, serial, err := r.Adopt(ctx, backend.VolumeID(req.GetSnapshot()), req.Serial)
	return &pb.AdoptSnapshotReply{Has: has, Serial: serial}, err
}

// GraftBlocks implements pb.ChunkServer.
func (c *control) GraftBlocks(ctx context.Context, req *pb.GraftBlocksRequest) (*pb.GraftBlocksReply, error) {
	r, err := c.findForMove(req.GetCopyset())
	if err != nil {
		return nil, err
	}
	return &pb.GraftBlocksReply{}, r.Graft(ctx, moves.Graft{
		Snapshot: backend.VolumeID(req.GetSnapshot()), Chunk: backend.ChunkRef{ID: backend.ChunkID(req.GetChunk()), Size: req.GetChunkSize()},
		Off: req.GetOffset(), Len: req.GetLength(), Data: req.GetData(),
	})
}

package chunkserver

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// AdoptSnapshot implements pb.ChunkServer.
func (c *control) AdoptSnapshot(ctx context.Context, req *pb.AdoptSnapshotRequest) (*pb.AdoptSnapshotReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	has, serial, err := r.Adopt(ctx, backend.VolumeID(req.GetSnapshot()), req.Serial)
	return &pb.AdoptSnapshotReply{Has: has, Serial: serial}, err
}

// GraftBlocks implements pb.ChunkServer.
func (c *control) GraftBlocks(ctx context.Context, req *pb.GraftBlocksRequest) (*pb.GraftBlocksReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	return &pb.GraftBlocksReply{}, r.Graft(ctx, backend.Graft{
		Snapshot: backend.VolumeID(req.GetSnapshot()), Chunk: backend.ChunkRef{ID: backend.ChunkID(req.GetChunk()), Size: req.GetChunkSize()},
		Off: req.GetOffset(), Len: req.GetLength(), Data: req.GetData(),
	})
}

package chunkserver

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
)

// FenceChunks implements pb.ChunkServer.
func (c *control) FenceChunks(ctx context.Context, req *pb.ChunkIDs) (*pb.ChunkIDs, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	return req, r.FenceChunks(ctx, each.ID[backend.ChunkID](req.GetChunks()), c.version.known.Load() >= version.Release6)
}

// FindFenced implements pb.ChunkServer.
func (c *control) FindFenced(ctx context.Context, req *pb.ChunkIDs) (*pb.ChunkIDs, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	fenced, err := r.FindFenced(ctx, each.ID[backend.ChunkID](req.GetChunks()))
	return &pb.ChunkIDs{Copyset: req.GetCopyset(), Chunks: each.ID[uint64](fenced)}, err
}

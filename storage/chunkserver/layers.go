package chunkserver

import (
	"context"
	"math"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

// GetVersions implements pb.ChunkServer.
func (c *control) GetVersions(ctx context.Context, req *pb.GetVersionsRequest) (*pb.GetVersionsReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	newest, err := r.Versions(ctx)
	if err != nil {
		return nil, err
	}
	wanted := slices.Sorted(slices.Values(req.GetVolumes()))
	reply := &pb.GetVersionsReply{Newest: map[uint64]uint32{}}
	for volume, version := range newest {
		if _, asked := slices.BinarySearch(wanted, uint64(volume)); asked || len(wanted) == 0 {
			reply.Newest[uint64(volume)] = version
		}
	}
	return reply, nil
}

// StepSnapshot implements pb.ChunkServer.
func (c *control) StepSnapshot(ctx context.Context, req *pb.StepSnapshotRequest) (*pb.StepSnapshotReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	err = r.Step(ctx, backend.SnapshotStep{
		Kind: backend.StepKind(min(req.GetKind(), math.MaxUint8)), Volume: backend.VolumeID(req.GetVolume()),
		Version: req.GetVersion(), Keep: req.GetKeep(),
	})
	return &pb.StepSnapshotReply{}, err
}

// RevertChunks implements pb.ChunkServer.
func (c *control) RevertChunks(ctx context.Context, req *pb.RevertChunksRequest) (*pb.RevertChunksReply, error) {
	if err := c.checkRevert(ctx, req); err != nil {
		return nil, err
	}
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, err
	}
	revert := backend.Revert{Snapshot: backend.VolumeID(req.GetSnapshot()), Epoch: backend.Epoch(req.GetEpoch())}
	revert.Chunks = each.ID[backend.ChunkID](req.GetChunks())
	return &pb.RevertChunksReply{}, r.Revert(ctx, revert)
}

package chunkserver

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// GetVersions implements pb.ChunkServer.
func (c *control) GetVersions(ctx context.Context, req *pb.GetVersionsRequest) (*pb.GetVersionsReply, error) {
	id := backend.CopysetID(req.GetCopyset())
	r, err := c.replicas.find(id)
	if err != nil {
		return nil, pb.ToStatus(err)
	}
	newest, err := r.Versions(ctx)
	if err == nil {
		err = c.checkPeers(id)
	}
	if err != nil {
		return nil, pb.ToStatus(stopping(err))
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

// peersKnowSnapshots names a member whose replica would stop at the first step of a snapshot. One that is
// away does not keep snapshots from being made.
func (s *Server) peersKnowSnapshots(id backend.CopysetID) error {
	for server, c := range s.askConditions([]backend.CopysetID{id}) {
		if server != s.ID() && c.known && !c.snapshots {
			return fmt.Errorf("%w: %v does not know snapshots: upgrade it", backend.ErrNotSupported, server)
		}
	}
	return nil
}

// StepSnapshot implements pb.ChunkServer.
func (c *control) StepSnapshot(ctx context.Context, req *pb.StepSnapshotRequest) (*pb.StepSnapshotReply, error) {
	r, err := c.replicas.find(backend.CopysetID(req.GetCopyset()))
	if err != nil {
		return nil, pb.ToStatus(err)
	}
	err = r.Step(ctx, backend.SnapshotStep{
		Kind: backend.StepKind(min(req.GetKind(), math.MaxUint8)), Volume: backend.VolumeID(req.GetVolume()),
		Version: req.GetVersion(), Keep: req.GetKeep(),
	})
	if err != nil {
		return nil, pb.ToStatus(stopping(err))
	}
	return &pb.StepSnapshotReply{}, nil
}

// peersKnowReverts names a member whose replica might stop at a revert. One that is away counts too, since the
// caller can copy instead.
func (s *Server) peersKnowReverts(id backend.CopysetID) error {
	for server, c := range s.askConditions([]backend.CopysetID{id}) {
		if !c.reverts {
			return fmt.Errorf("%w: %v is away, or does not know reverts", backend.ErrNotSupported, server)
		}
	}
	return nil
}

// RevertChunks implements pb.ChunkServer.
func (c *control) RevertChunks(ctx context.Context, req *pb.RevertChunksRequest) (*pb.RevertChunksReply, error) {
	id := backend.CopysetID(req.GetCopyset())
	r, err := c.replicas.find(id)
	if err == nil {
		err = c.checkReverts(id)
	}
	if err != nil {
		return nil, pb.ToStatus(err)
	}
	revert := backend.Revert{Snapshot: backend.VolumeID(req.GetSnapshot()), Epoch: backend.Epoch(req.GetEpoch())}
	for _, chunk := range req.GetChunks() {
		revert.Chunks = append(revert.Chunks, backend.ChunkID(chunk))
	}
	if err := r.Revert(ctx, revert); err != nil {
		return nil, pb.ToStatus(stopping(err))
	}
	return &pb.RevertChunksReply{}, nil
}

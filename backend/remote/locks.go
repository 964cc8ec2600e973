package remote

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

var (
	_ backend.Locks        = (*Meta)(nil)
	_ backend.ClaimChecker = (*Meta)(nil)
)

// LockSnapshot implements backend.Locks.
func (m *Meta) LockSnapshot(ctx context.Context, snapshot backend.VolumeID, d time.Duration) (backend.VolumeInfo, error) {
	locked, err := askService(ctx, m, pb.NewLocksClient, pb.LocksClient.LockSnapshot, &pb.LockSnapshotRequest{Snapshot: uint64(snapshot), LockNs: int64(d)})
	return locked.Described(), err
}

// CheckClaim implements backend.ClaimChecker.
func (m *Meta) CheckClaim(ctx context.Context, c backend.ChunkClaim) error {
	_, err := askService(ctx, m, pb.NewLocksClient, pb.LocksClient.CheckClaim, &pb.CheckClaimRequest{
		Volume: uint64(c.Volume), Chunk: uint64(c.ID), Copyset: uint32(c.Copyset), ChunkSize: c.Size, OfCopy: c.OfCopy,
	})
	return err
}

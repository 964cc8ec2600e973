package remote

import (
	"context"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

var _ backend.Snapshots = (*Meta)(nil)

const (
	// snapshotTimeout is for how long CreateSnapshots retries, and snapshotBackoff is its first pause. The pause
	// doubles, because each attempt may make writes wait.
	snapshotTimeout = 30 * time.Second
	snapshotBackoff = 50 * time.Millisecond
)

// CreateSnapshots implements backend.Snapshots. A try fails if a leader changes meanwhile, so it makes
// several.
func (m *Meta) CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	req := &pb.CutSnapshotsRequest{RequestId: newRequestID(), Names: each.Map(names, func(name string) []byte { return []byte(name) })}
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	pauses := timing.Backoff{First: snapshotBackoff, Last: snapshotTimeout}
	for n := 0; ; n++ {
		pause := pauses.At(n)
		page, err := ask(ctx, m, pb.MetaClient.CutSnapshots, req)
		if err == nil {
			return pb.VolumeInfos(page.GetVolumes())
		}
		// Do not begin an attempt that the deadline may cut short: its error would hide the real cause.
		if !errors.Is(err, backend.ErrUnreachable) || time.Until(deadline) < pause+m.opts.AttemptTimeout {
			return nil, err
		}
		if !waits.Sleep(ctx, pause) {
			return nil, err
		}
	}
}

// ListSnapshots implements backend.Snapshots.
func (m *Meta) ListSnapshots(ctx context.Context, volume string) ([]backend.VolumeInfo, error) {
	req := &pb.ListSnapshotsRequest{Volume: []byte(volume)}
	return askPages(ctx, m, pb.MetaClient.ListSnapshots, req, func(last *pb.Volume) {
		req.AfterName, req.AfterId = last.GetName(), last.GetId()
	})
}

// RemoveSnapshot implements backend.Snapshots.
func (m *Meta) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	info, err := m.Volume(ctx, name)
	if err == nil {
		_, err = ask(ctx, m, pb.MetaClient.DropSnapshot, &pb.DropSnapshotRequest{Snapshot: uint64(info.ID)})
	}
	return info, err
}

// MarkRollback implements backend.Snapshots.
func (m *Meta) MarkRollback(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, underWay bool) error {
	_, err := ask(ctx, m, pb.MetaClient.MarkRollback, &pb.MarkRollbackRequest{Volume: uint64(id), Epoch: uint64(epoch), UnderWay: underWay})
	return err
}

// Versions returns the highest snapshot version that a copyset knows for each of the given volumes, or for all. It
// returns ErrNotSupported if one of the copyset's chunkservers does not support snapshots.
func (c *Chunks) Versions(ctx context.Context, copyset backend.CopysetID, volumes []backend.VolumeID) (map[backend.VolumeID]uint32, error) {
	req := &pb.GetVersionsRequest{Copyset: uint32(copyset), Volumes: each.ID[uint64](volumes)}
	newest := map[backend.VolumeID]uint32{}
	reply, err := askLeader(ctx, c, copyset, pb.ChunkClient.GetVersions, req)
	for id, version := range reply.GetNewest() {
		newest[backend.VolumeID(id)] = min(version, backend.MaxVersion-1)
	}
	return newest, err
}

// Step has a copyset make or remove snapshots.
func (c *Chunks) Step(ctx context.Context, copyset backend.CopysetID, s backend.SnapshotStep) error {
	req := &pb.StepSnapshotRequest{Copyset: uint32(copyset), Kind: uint32(s.Kind), Volume: uint64(s.Volume), Version: s.Version, Keep: s.Keep}
	_, err := askLeader(ctx, c, copyset, pb.ChunkClient.StepSnapshot, req)
	return err
}

var _ backend.Reverter = (*Chunks)(nil)

// Revert implements backend.Reverter.
func (c *Chunks) Revert(ctx context.Context, copyset backend.CopysetID, r backend.Revert) error {
	req := &pb.RevertChunksRequest{Copyset: uint32(copyset), Snapshot: uint64(r.Snapshot), Epoch: uint64(r.Epoch), Chunks: each.ID[uint64](r.Chunks), Grant: []byte(r.Grant)}
	_, err := askLeader(ctx, c, copyset, pb.ChunkClient.RevertChunks, req)
	return err
}

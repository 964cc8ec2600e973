package mds

import (
	"cmp"
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

func (s *metaService) CutSnapshots(ctx context.Context, r *pb.CutSnapshotsRequest) (*pb.VolumePage, error) {
	names := each.Map(r.GetNames(), func(name []byte) string { return string(name) })
	infos, err := s.mds.CutSnapshots(ctx, names)
	if err != nil {
		return nil, err
	}
	return pageAfter(infos, func(backend.VolumeInfo) bool { return true }), nil
}

func (s *metaService) ListSnapshots(ctx context.Context, r *pb.ListSnapshotsRequest) (*pb.VolumePage, error) {
	after, _, _ := backend.SplitSnapshot(string(r.GetAfterName()))
	// Fetch a page, plus the snapshots of the previous page's last volume, plus one that shows whether more follow.
	infos, err := s.mds.snapshotsFrom(ctx, string(r.GetVolume()), after, volumePage+backend.MaxStoredSnapshots+1)
	if err != nil {
		return nil, err
	}
	return pageAfter(infos, func(v backend.VolumeInfo) bool {
		volume, _, _ := backend.SplitSnapshot(v.Name)
		return volume > after || volume == after && uint64(v.ID) > r.GetAfterId()
	}), nil
}

func (s *metaService) DropSnapshot(ctx context.Context, r *pb.DropSnapshotRequest) (*pb.DropSnapshotReply, error) {
	return &pb.DropSnapshotReply{}, s.mds.DropSnapshot(ctx, backend.VolumeID(r.GetSnapshot()))
}

func (s *metaService) MarkRollback(ctx context.Context, r *pb.MarkRollbackRequest) (*pb.MarkRollbackReply, error) {
	return &pb.MarkRollbackReply{}, s.mds.MarkRollback(ctx, backend.VolumeID(r.GetVolume()), backend.Epoch(r.GetEpoch()), r.GetUnderWay())
}

func (s *metaService) CloneVolume(ctx context.Context, r *pb.CloneVolumeRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.CloneVolume(ctx, backend.VolumeID(r.GetSnapshot()), string(r.GetName())))
}

func (s *metaService) CloneKept(ctx context.Context, r *pb.CloneVolumeRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.CloneKept(ctx, backend.VolumeID(r.GetSnapshot()), string(r.GetName())))
}

func (s *metaService) ListKeptSources(ctx context.Context, r *pb.ListKeptSourcesRequest) (*pb.VolumePage, error) {
	kept, err := s.mds.KeptSources(ctx, backend.VolumeID(r.GetVolume()))
	return &pb.VolumePage{Volumes: each.Map(kept, pb.VolumeOf)}, err
}

func (s *metaService) CloneBackup(ctx context.Context, r *pb.CloneBackupRequest) (*pb.Volume, error) {
	spec := backend.VolumeSpec{Name: string(r.GetName()), Size: r.GetSizeBytes(), Geometry: r.GetGeometry().ToBackend(), Pool: r.GetPool(), Encrypt: r.GetEncrypt()}
	return reply(pb.VolumeOf)(s.mds.CloneBackup(ctx, spec, string(r.GetBackup()), r.GetAccess()))
}

func (s *metaService) GetSource(ctx context.Context, r *pb.GetSourceRequest) (*pb.Volume, error) {
	v, err := s.mds.Source(ctx, backend.VolumeID(r.GetSnapshot()))
	if err = cmp.Or(err, checkKnowsEncryption(r, v)); err != nil {
		return nil, err
	}
	return s.readable(ctx, v), nil
}

func (s *metaService) DetachSource(ctx context.Context, r *pb.DetachSourceRequest) (*pb.DetachSourceReply, error) {
	return &pb.DetachSourceReply{}, s.mds.DetachSource(ctx, backend.VolumeID(r.GetVolume()), backend.Epoch(r.GetEpoch()))
}

package remote

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

var _ backend.Clones = (*Meta)(nil)

// CloneVolume implements backend.Clones.
func (m *Meta) CloneVolume(ctx context.Context, snapshot backend.VolumeID, name string) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.CloneVolume, &pb.CloneVolumeRequest{RequestId: newRequestID(), Snapshot: uint64(snapshot), Name: []byte(name)}))
}

// KeptSources implements backend.KeptSources. An MDS of release 3 answers ErrNotSupported.
func (m *Meta) KeptSources(ctx context.Context, volume backend.VolumeID) (kept []backend.VolumeInfo, err error) {
	page, err := ask(ctx, m, pb.MetaClient.ListKeptSources, &pb.ListKeptSourcesRequest{Volume: uint64(volume)})
	for _, v := range page.GetVolumes() {
		kept = append(kept, v.Described())
	}
	return kept, err
}

// CloneKept implements backend.KeptSources.
func (m *Meta) CloneKept(ctx context.Context, snapshot backend.VolumeID, name string) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.CloneKept, &pb.CloneVolumeRequest{RequestId: newRequestID(), Snapshot: uint64(snapshot), Name: []byte(name)}))
}

// CloneBackup implements backend.Clones.
func (m *Meta) CloneBackup(ctx context.Context, spec backend.VolumeSpec, backup string, access []byte) (backend.VolumeInfo, error) {
	if err := m.CheckEncryptionIf(ctx, spec.Encrypt); err != nil {
		return backend.VolumeInfo{}, err
	}
	return converted(ask(ctx, m, pb.MetaClient.CloneBackup, &pb.CloneBackupRequest{
		RequestId: newRequestID(), Name: []byte(spec.Name), SizeBytes: spec.Size, Geometry: pb.GeometryOf(spec.Geometry),
		Backup: []byte(backup), Access: access, Pool: spec.Pool, Encrypt: spec.Encrypt,
	}))
}

// Source implements backend.Clones.
func (m *Meta) Source(ctx context.Context, snapshot backend.VolumeID) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.GetSource, &pb.GetSourceRequest{Snapshot: uint64(snapshot), KnowsEncryption: true}))
}

// DetachSource implements backend.Clones.
func (m *Meta) DetachSource(ctx context.Context, id backend.VolumeID, epoch backend.Epoch) error {
	_, err := ask(ctx, m, pb.MetaClient.DetachSource, &pb.DetachSourceRequest{Volume: uint64(id), Epoch: uint64(epoch)})
	return err
}

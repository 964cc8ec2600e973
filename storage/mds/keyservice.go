package mds

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// keyService implements pb's service Keys.
type keyService struct {
	pb.KeyService
	mds *MDS
}

func (s *keyService) GetVolumeKey(ctx context.Context, r *pb.VolumeKeyRequest) (*pb.VolumeKey, error) {
	key, err := s.mds.VolumeKey(ctx, backend.VolumeID(r.GetVolume()))
	if err != nil {
		return nil, err
	}
	return &pb.VolumeKey{Key: key[:]}, nil
}

// checkKnowsEncryption keeps an encrypted volume from a gateway of 0.5.0.
func checkKnowsEncryption(r interface{ GetKnowsEncryption() bool }, v backend.VolumeInfo) error {
	if v.Encrypted() && !r.GetKnowsEncryption() {
		return fmt.Errorf("%w: %q is encrypted, which needs a gateway of 0.6.0: upgrade this one", backend.ErrNotSupported, v.Name)
	}
	return nil
}

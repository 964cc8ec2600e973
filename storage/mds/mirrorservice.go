package mds

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// mirrorService implements pb's service Mirrors.
type mirrorService struct {
	pb.UnimplementedMirrorsServer
	mds *MDS
}

func (s *mirrorService) PutMirror(ctx context.Context, r *pb.PutMirrorRequest) (*pb.PutMirrorReply, error) {
	var u pairing.Update
	if err := json.Unmarshal(r.GetUpdate(), &u); err != nil {
		return nil, fmt.Errorf("%w: the update of a mirror: %v", backend.ErrInvalid, err)
	}
	stored, err := s.mds.PutMirror(ctx, u)
	return &pb.PutMirrorReply{Record: stored.Data, Version: stored.Version}, err
}

func (s *mirrorService) DateSnapshot(ctx context.Context, r *pb.DateSnapshotRequest) (*pb.DateSnapshotReply, error) {
	return &pb.DateSnapshotReply{}, s.mds.DateSnapshot(ctx, backend.VolumeID(r.GetSnapshot()), time.Unix(0, r.GetCreatedAtNs()))
}

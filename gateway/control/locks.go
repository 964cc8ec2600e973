package control

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// LockSnapshots calls gateway.Gateway.LockSnapshots.
func (c *Client) LockSnapshots(ctx context.Context, names []string, d time.Duration) ([]backend.VolumeInfo, error) {
	return volumes(c.Layers().LockSnapshots(ctx, &controlpb.LockSnapshotsRequest{Names: names, LockNs: int64(d)}))
}

func (s *layerService) LockSnapshots(ctx context.Context, req *controlpb.LockSnapshotsRequest) (*pb.VolumePage, error) {
	locked, err := s.gateway.LockSnapshots(ctx, req.GetNames(), time.Duration(req.GetLockNs()))
	return pageOf(locked), err
}

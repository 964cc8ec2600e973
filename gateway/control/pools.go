package control

import (
	"context"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// CheckPool returns why the gateway cannot make a volume in a pool.
func (c *Client) CheckPool(ctx context.Context, pool string) error {
	if pool == "" {
		return nil
	}
	_, err := c.Layers().CheckPool(ctx, &pb.PoolRequest{Name: pool})
	return err
}

func (s *layerService) CheckPool(ctx context.Context, req *pb.PoolRequest) (*pb.PoolsReply, error) {
	return &pb.PoolsReply{}, s.gateway.CheckPool(ctx, req.GetName())
}

func (s *layerService) StartMove(ctx context.Context, req *controlpb.StartMoveRequest) (*controlpb.Task, error) {
	return startedTask(s.tasks.StartMove(ctx, req.GetName(), req.GetPool()))
}

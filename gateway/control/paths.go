package control

import (
	"context"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// AddPaths serves the calls of Client.Paths. If on is nil, drain only lists the remaining units. Call it before Serve.
func (s *Server) AddPaths(drain func(ctx context.Context, gateway string, on *bool) ([]*controlpb.RemainingUnit, error), portals func(context.Context, *controlpb.PortalsRequest) (*controlpb.PortalList, error)) {
	controlpb.RegisterPathsServer(s, &pathService{drain: drain, portals: portals})
}

type pathService struct {
	controlpb.UnsafePathsServer
	drain   func(context.Context, string, *bool) ([]*controlpb.RemainingUnit, error)
	portals func(context.Context, *controlpb.PortalsRequest) (*controlpb.PortalList, error)
}

func (s *pathService) DrainGateway(ctx context.Context, r *controlpb.DrainRequest) (*controlpb.RemainingUnits, error) {
	units, err := s.drain(ctx, string(r.GetName()), new(!r.GetUndo()))
	return &controlpb.RemainingUnits{Units: units}, err
}

func (s *pathService) ListRemaining(ctx context.Context, r *controlpb.DrainRequest) (*controlpb.RemainingUnits, error) {
	units, err := s.drain(ctx, string(r.GetName()), nil)
	return &controlpb.RemainingUnits{Units: units}, err
}

func (s *pathService) ListPortals(ctx context.Context, r *controlpb.PortalsRequest) (*controlpb.PortalList, error) {
	return s.portals(ctx, r)
}

// Paths has the calls about the gateways that serve the same targets.
func (c *Client) Paths() controlpb.PathsClient { return controlpb.NewPathsClient(c.conn) }

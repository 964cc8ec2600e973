package control

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// AddPaths serves the calls of Client.Paths. drain only looks if on is nil. Call it before Serve.
func (s *Server) AddPaths(drain func(ctx context.Context, gateway string, on *bool) ([]*controlpb.RemainingUnit, error), portals func(context.Context, netip.AddrPort) []string) {
	controlpb.RegisterPathsServer(s.grpc, &pathService{drain: drain, portals: portals})
}

type pathService struct {
	controlpb.UnsafePathsServer
	drain   func(context.Context, string, *bool) ([]*controlpb.RemainingUnit, error)
	portals func(context.Context, netip.AddrPort) []string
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
	reached, err := netip.ParseAddrPort(r.GetReached())
	if err != nil {
		return nil, fmt.Errorf("%w: the portal %q: NVMe hosts need an IP address", backend.ErrInvalid, r.GetReached())
	}
	return &controlpb.PortalList{Addresses: s.portals(ctx, reached)}, nil
}

// Paths has the calls about the gateways that serve the same targets.
func (c *Client) Paths() controlpb.PathsClient { return controlpb.NewPathsClient(c.conn) }

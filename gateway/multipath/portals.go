package multipath

import (
	"context"
	"log/slog"
	"net"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/paths"
)

// Portal is an address of a gateway. All portals of one gateway have the same Group.
type Portal struct {
	Host  string
	Port  int
	Group uint16
}

// Records is what Portals needs of backend.Meta.
type Records interface{ paths.Records }

// Portals knows where the gateways serve one protocol.
type Portals struct{ portals *paths.Portals }

// NewPortals returns those of a protocol, such as "iscsi". shared is nil for a gateway that is alone.
func NewPortals(protocol string, group uint16, shared Records, log *slog.Logger) *Portals {
	return &Portals{paths.NewPortals(protocol, group, shared, log)}
}

// Add notes the address of a listener.
func (s *Portals) Add(address net.Addr) { s.portals.Add(address) }

// List returns the address that an initiator has reached, the others of this gateway, and those of other gateways.
func (s *Portals) List(ctx context.Context, reached net.Addr) (all []Portal) {
	for _, p := range s.portals.List(ctx, reached) {
		all = append(all, Portal(p))
	}
	return all
}

// Announce keeps the record of this gateway until ctx ends, and then removes it.
func (s *Portals) Announce(ctx context.Context) { s.portals.Announce(ctx) }

// Troubles reports another gateway that has the same portal group. flag is the one that sets the group.
func (s *Portals) Troubles(flag string) []backend.Trouble { return s.portals.Troubles(flag) }

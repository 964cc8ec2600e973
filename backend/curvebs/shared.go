package curvebs

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// With Options.Shared, several machines write one volume, as with --no-exclusive of Curve's tool. Their writes carry no
// epoch, so that none fences another. The volume's list is all that they have in common, and the port of an entry says what
// it is: a sharing gateway, an owning gateway, or Curve's own client. Sharers and owners keep each other out.

// The ports of sharing gateways lie between those of Curve's client and those of owners.
const firstSharerPort = 12000

func (c client) shares() bool    { return c.port >= firstSharerPort && c.port < firstOwnerPort }
func (c client) owns() bool      { return c.port >= firstOwnerPort }
func (c client) isGateway() bool { return c.port >= firstSharerPort }
func (c client) isCurves() bool  { return !c.isGateway() }

// rivals returns the listed clients that conflict with an open by owner: all others or, for a sharer, the owning
// gateways.
func (c *Cluster) rivals(listed []client, owner string) []client {
	return slices.DeleteFunc(without(listed, c.clientFor(owner)), func(other client) bool { return c.opts.Shared && !other.owns() })
}

// outdateOwners opens a volume as its owner and closes it again. That fences a former owner that is only cut off, and
// one that restarts finds its clients outdated. Only the first sharer calls it, because a later raise could fence
// Curve's client.
func (m *meta) outdateOwners(ctx context.Context, f *file, owner string) error {
	s, _, err := m.beginSession(ctx, f, owner, false)
	if err != nil {
		return err
	}
	m.unlock(ctx, s)
	// Two first sharers may raise it at once. The chunkservers then get the higher epoch, which is as good.
	s.fence.await(ctx, gapTimeout)
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", backend.ErrUnreachable, context.Cause(ctx))
	}
	return nil
}

// yieldToOwner ends the open of a sharer if an owner has opened the volume, which can happen while the sharer is cut
// off from the MDS. No epoch fences a sharer, so this check must come before its write lease is renewed.
func (s *session) yieldToOwner(ctx context.Context, epoch uint64) error {
	if epoch == s.unowned.Load() {
		return nil
	}
	listed, err := s.cluster.completeClientsOf(ctx, s.file)
	if err != nil {
		return err
	} else if owners := s.cluster.rivals(listed, s.owner); len(owners) > 0 {
		return s.fence.lose(describe(owners) + " has opened it for itself")
	}
	s.unowned.Store(epoch)
	return nil
}

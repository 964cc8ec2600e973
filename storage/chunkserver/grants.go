package chunkserver

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// grants has the grants that a client has presented on its stream. Every operation raises the fence of its volume to
// its epoch, so no operation may reach a replica without a grant. Only the stream's receiver uses them.
type grants struct {
	verify pb.VerifyFunc // nil if none are needed
	holder backend.Peer
	log    *slog.Logger
	say    rate.Sometimes

	byOpen map[open]pb.Grant
	shown  int // since byOpen was empty
}

type open struct {
	volume backend.VolumeID
	epoch  backend.Epoch
}

func newGrants(holder backend.Peer, verify pb.VerifyFunc, log *slog.Logger) *grants {
	return &grants{verify: verify, holder: holder, log: log, say: rate.Sometimes{Interval: time.Minute}, byOpen: map[open]pb.Grant{}}
}

// add takes a GRANT frame. A bad one does not end the stream, which other volumes use too.
func (g *grants) add(frame []byte) {
	if g.verify == nil {
		return
	}
	if g.shown == pb.MaxGrants {
		clear(g.byOpen)
		g.shown = 0
	}
	g.shown++
	grant, err := pb.ReadGrant(frame, g.holder, g.verify)
	if err != nil {
		g.warn(err)
	} else if key := (open{grant.Volume, grant.Epoch}); g.byOpen[key].Right != pb.RightWrite {
		g.byOpen[key] = grant
	}
}

// check returns backend.ErrDenied for an operation that no grant covers.
func (g *grants) check(op *backend.Op) error {
	if g.verify == nil || g.byOpen[open{op.Volume, op.Epoch}].Allows(op) {
		return nil
	}
	err := fmt.Errorf("%w: %s %s has no grant to %v %v under epoch %d: if it has opened the volume without TLS, restart it",
		backend.ErrDenied, g.holder.Role, g.holder.Name, op.Kind, op.Volume, op.Epoch)
	g.warn(err)
	return err
}

func (g *grants) warn(err error) {
	g.say.Do(func() { g.log.Warn("a client is refused", "remote", g.holder.Addr, "err", err) })
}

// checkDelete refuses a gateway that deletes chunks of a volume which the MDS does not purge.
func (c *control) checkDelete(ctx context.Context, req *pb.DeleteChunksRequest) error {
	from := pb.Caller(ctx)
	if c.verify == nil || from.Role == "mds" {
		return nil
	}
	volume := backend.VolumeID(req.GetVolume())
	if grant, _ := pb.ReadGrant(req.GetGrant(), from, c.verify); grant.Right != pb.RightDelete || grant.Volume != volume {
		return fmt.Errorf("%w: %s %s has no grant to delete %v", backend.ErrDenied, from.Role, from.Name, volume)
	}
	return nil
}

// checkRevert refuses a gateway that reverts under an epoch which it was not given. With the highest epoch, it could
// fence the volume for good, so that nobody could roll back to a locked snapshot. A gateway of 0.5.0 sends no grant, so
// none is needed until the cluster has had a lock.
func (c *control) checkRevert(ctx context.Context, req *pb.RevertChunksRequest) error {
	from := pb.Caller(ctx)
	if c.verify == nil || from.Role == "mds" || c.claims.upTo.Load() == 0 {
		return nil
	}
	volume, _ := backend.VolumeID(req.GetSnapshot()).Split()
	if grant, _ := pb.ReadGrant(req.GetGrant(), from, c.verify); grant.Right != pb.RightWrite || grant.Volume != volume || grant.Epoch != backend.Epoch(req.GetEpoch()) {
		return fmt.Errorf("%w: %s %s has no grant to roll %v back: if it runs 0.5.0, upgrade it", backend.ErrDenied, from.Role, from.Name, volume)
	}
	return nil
}

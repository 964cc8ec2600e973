package gateway

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/docker/go-units"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/volume"
)

// BeginRollback prepares the rollback of a volume to its snapshot VOLUME@SNAPSHOT. Unless discard is set, it saves the
// present contents in a new snapshot, whose name it returns. It fails with ErrBusy while the volume is open, or with
// ErrNoSpace.
//
// From then on, the volume cannot be opened until FinishRollback has succeeded, with any snapshot.
func (g *Gateway) BeginRollback(ctx context.Context, name string, discard bool) (kept string, err error) {
	err = g.withRollback(ctx, name, func(r rollback) error {
		if err := g.checkRoom(ctx, r, discard); err != nil {
			return err
		}
		if !discard { // even if a rollback seems under way: restored metadata may not know that it has ended
			kept = r.volume.Name() + "@before-rollback-" + time.Now().UTC().Format("20060102-150405.000000")
			if _, err := r.meta.CreateSnapshots(ctx, []string{kept}); err != nil {
				return fmt.Errorf("keep what %q holds now (--discard does without): %w", r.volume.Name(), err)
			}
		}
		if err := r.begin(ctx); err != nil {
			return err
		}
		return r.meta.MarkRollback(ctx, r.volume.ID(), r.volume.Epoch(), true)
	})
	return kept, err
}

// estimateTimeout bounds the estimate of a rollback's space, for which a command waits.
const estimateTimeout = 3 * time.Second

// Room returns how many more bytes the volumes may take on this machine's disk, or math.MaxInt64 if they are elsewhere.
func (g *Gateway) Room() int64 {
	if disk, local := g.opts.Disk.(interface{ Room() int64 }); local {
		return disk.Room()
	}
	return math.MaxInt64
}

// checkRoom refuses a rollback that would run out of space on this machine's disk.
func (g *Gateway) checkRoom(ctx context.Context, r rollback, discard bool) error {
	if g.Room()/2 > r.volume.Size() {
		return nil
	}
	newest, help := "", "free some, or try --discard, which overwrites what no snapshot has"
	if discard {
		all, err := r.meta.ListSnapshots(ctx, r.volume.Name())
		if err != nil || len(all) == 0 {
			return err
		}
		newest, help = all[len(all)-1].Name, "free some, or remove newer snapshots"
	}
	ctx, cancel := timing.Within(ctx, g.meta, estimateTimeout)
	defer cancel()
	needed, _ := r.volume.RollbackSpace(ctx, r.snapshot, newest) // after an error this is a lower bound, which may already be too much
	if room := g.Room(); needed > room {
		return fmt.Errorf("%w: the rollback needs %s, and the disk has %s. Nothing was changed: %s",
			backend.ErrNoSpace, units.BytesSize(float64(needed)), units.BytesSize(float64(room)), help)
	}
	return nil
}

// FinishRollback undoes what has changed since the snapshot. All snapshots stay. It may be repeated: after a success it
// does nothing, since clients may have written to the volume again.
func (g *Gateway) FinishRollback(ctx context.Context, name string, progress volume.Progress) error {
	of, _, _ := backend.SplitSnapshot(name)
	if info, err := g.meta.Volume(ctx, of); err != nil || info.State != backend.VolumeRollingBack {
		return err
	}
	return g.withRollback(ctx, name, func(r rollback) error {
		if !r.underWay {
			return nil
		}
		if err := r.volume.RollBack(ctx, r.snapshot, progress); err != nil {
			return err
		}
		g.log.Info("volume rolled back", "volume", of, "snapshot", name)
		return r.meta.MarkRollback(ctx, r.volume.ID(), r.volume.Epoch(), false)
	})
}

// rollback holds a volume, opened exclusively, and the snapshot to which it is rolled back.
type rollback struct {
	meta             backend.Snapshots
	volume, snapshot *volume.Volume
	underWay         bool
	attachment       *attachment
}

// begin makes the rollback the volume's writer, which outdates the clients that are away. Call it only after all checks
// have passed, so that a refused rollback outdates nobody.
func (r rollback) begin(ctx context.Context) error {
	return r.attachment.export.provide(ctx, need{attachment: r.attachment, claim: true, change: true})
}

func (g *Gateway) withRollback(ctx context.Context, name string, do func(rollback) error) error {
	meta, err := g.snapshots()
	switch {
	case err != nil:
		return err
	case g.traits.Bookmarks != nil:
		return g.lacks("be rolled back")
	case !g.isSnapshot(name):
		return fmt.Errorf("%w: write VOLUME@SNAPSHOT", backend.ErrInvalid)
	case g.opts.ReadOnly || g.readOnly():
		return fmt.Errorf("roll back: this gateway is %w", backend.ErrReadOnly)
	}
	snapshot, err := g.openToInspect(ctx, name)
	if err != nil {
		return err
	}
	defer snapshot.Release()
	of, _, _ := backend.SplitSnapshot(snapshot.export.name)
	if v, _ := g.meta.Volume(ctx, of); v.State == backend.VolumeSecondary {
		return fmt.Errorf("volume %q: %w", of, pairing.ErrSecondary)
	}
	h, err := g.Attach(ctx, attach.Request{
		Volume: of, Policy: attach.Policy{EndsOnTakeover: true}, Kind: attach.Task, Client: "rollback", Refusal: backend.ErrRollingBack, Rollback: true,
	})
	if err != nil {
		return err
	}
	defer h.Release()
	e := h.export
	if err := e.volume().AwaitClaim(ctx); err != nil { // an earlier owner may still change something
		return err
	}
	info, err := g.meta.Volume(ctx, of)
	if err != nil {
		return err
	}
	return do(rollback{meta, e.volume(), snapshot.export.volume(), info.State == backend.VolumeRollingBack, h.attachment})
}

package mds_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
)

func TestAcceptingARestoreCorrectsWhatWasDeletedSince(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.is(errors.Join(r.cut(ctx, "pg@gone"), r.cut(ctx, "pg@stays")), nil)
		for _, name := range []string{"flat", "unwritten", "spread"} {
			r.ok(r.CloneVolume(ctx, r.info("pg@gone").ID, name))
		}
		r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: "purged", Size: 1 << 30}))
		r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: "young", Size: 1 << 30}))
		r.is(r.cut(ctx, "flat@empty", "young@empty"), nil)
		for _, name := range []string{"flat", "young"} {
			lease := r.open(name)
			r.ok(r.AllocateSegment(ctx, lease.Volume.ID, lease.Epoch, 0))
		}
		r.restore()
		// The copyset took no part in young@empty, so it does not have it.
		r.kept.deleted = []backend.VolumeID{r.info("pg@gone").ID, r.info("purged").ID, r.info("young@empty").ID}
		r.kept.chunks = []backend.OwnedChunk{{ChunkRef: backend.ChunkRef{ID: 5000, Copyset: 1}, Volume: r.info("spread").ID}}

		found, err := r.Restore(ctx)
		r.is(err, nil)
		var got []string
		for _, o := range found.Obsolete {
			got = append(got, o.Name+" "+string(o.Fate))
		}
		want := []string{"pg@gone deleted", "flat flattened", "flat@empty deleted", "unwritten flattened", "spread flattened", "purged deleted"}
		if !slices.Equal(got, want) {
			t.Errorf("obsolete are %q, want %q", got, want)
		}
		r.is(r.AcceptRestore(ctx), backend.ErrBusy)
		if len(r.kept.chunks) != 1 {
			t.Error("the only data of a clone was freed")
		}
		time.Sleep(2 * time.Hour) // leases end
		r.ok(r.RemoveVolume(ctx, "spread"))
		unwritten := r.info("unwritten").ID // Nothing shows whether it was flattened or purged.
		r.is(r.AcceptRestore(ctx), backend.ErrBusy)
		r.is(r.AcceptRestoreGivingUp(ctx, []backend.VolumeID{unwritten}), nil)
		_, err = r.Segment(ctx, unwritten, 1)
		r.is(err, backend.ErrIO)
		r.is(r.cut(ctx, "unwritten@zeros"), backend.ErrIO)
		for _, name := range []string{"pg@gone", "flat@empty", "purged"} {
			_, err := r.Volume(ctx, name)
			r.is(err, backend.ErrNotFound)
		}
		r.info("pg@stays")
		r.info("young@empty")
		r.ok(r.Recycled(ctx))
		if v := r.info("flat"); v.Source != 0 {
			t.Errorf("it still needs its source: %+v", v)
		}
	})
}

// Somebody may have recovered the volume after the backup.
func TestRecycledVolumesGetTheirTimeAgainAfterARestore(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: "wanted", Size: 1 << 30}))
		r.ok(r.RemoveVolume(ctx, "wanted"))
		r.restore()
		time.Sleep(time.Hour)
		r.is(r.AcceptRestore(ctx), nil)
		if bin, err := r.Recycled(ctx); err != nil || len(bin) != 1 || time.Since(bin[0].RecycledAt) >= time.Hour {
			t.Errorf("the recycle bin has %+v, %v", bin, err)
		}
	})
}

func TestRecycledVolumesOfABackupExpireOnlyOnceGivenUp(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		for _, name := range []string{"held", "later"} {
			r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: name, Size: 1 << 30}))
		}
		held := r.info("held").ID
		r.ok(r.RemoveVolume(ctx, "held"))
		r.restore()
		r.is(r.AcceptRestore(ctx), nil)
		time.Sleep(2 * time.Hour) // leases end
		r.ok(r.RemoveVolume(ctx, "later"))
		r.StartPurger(mds.PurgeOptions{Keep: time.Minute})
		for _, want := range []int{1, 0} {
			time.Sleep(time.Hour)
			bin, err := r.Recycled(ctx)
			found, failed := r.Restore(ctx)
			r.is(errors.Join(err, failed), nil)
			if len(bin) != want || len(found.Held) != want {
				t.Errorf("the recycle bin has %+v, and %+v is held: want %d", bin, found.Held, want)
			}
			r.is(r.ReleaseHeld(ctx, []backend.VolumeID{held}), nil)
		}
	})
}

package mds_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// restore makes the present metadata a backup that was restored.
func (r *cutRig) restore() {
	r.ok(nil, r.db.Update(r.t.Context(), func(tx store.Txn) error {
		_, err := store.FenceVolumes(tx, 1, 1)
		return errors.Join(err, store.SkipIDs(tx, 1, 1, 2))
	}))
}

func (r *cutRig) info(name string) backend.VolumeInfo {
	r.t.Helper()
	v, err := r.Volume(r.t.Context(), name)
	r.is(err, nil)
	return v
}

func (r *cutRig) resume(v backend.VolumeInfo, segments ...backend.Segment) error {
	return r.ResumeVolume(r.t.Context(), backend.Resumption{Volume: v.ID, Epoch: 7, Owner: "gw", Size: v.Size, Opened: v, Segments: segments})
}

func (r *cutRig) asksToResume(id backend.VolumeID) bool {
	updates, err := r.Renew(r.t.Context(), []backend.Open{{Volume: id, Epoch: 7}})
	r.is(err, nil)
	return updates[0].Resume
}

func TestAnOpenBringsBackAVolumeThatIsNewerThanTheBackup(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.restore()
		n := r.info("pg")
		like, err := r.Segment(ctx, n.ID, 1)
		r.is(err, nil)
		n.ID, n.Name, n.QoS.IOPS = 50, "db/new", 100
		if !r.asksToResume(n.ID) {
			t.Error("the open is lost")
		}
		_, err = r.Segment(ctx, n.ID, 2)
		r.is(err, backend.ErrStaleEpoch) // no hole
		_, err = r.AllocateSegment(ctx, n.ID, 7, 0)
		r.is(err, backend.ErrUnreachable)
		r.is(r.resume(n, newerSegment(r.MDS, like, 2)), nil)
		r.is(r.AcceptRestore(ctx), nil)
		r.ok(r.Segment(ctx, n.ID, 2))
		r.ok(r.AllocateSegment(ctx, n.ID, 7, 0))
		if next := r.open(n.Name); next.Volume.QoS != n.QoS || next.Epoch < 1<<32 {
			t.Errorf("the next open is %+v", next)
		}
		n.ID++
		if r.asksToResume(n.ID) {
			t.Error("an open may resume after its chunks were freed")
		}
		r.is(r.resume(n), backend.ErrStaleEpoch)
	})
}

func TestNoOpenBringsBackWhatWasPurgedBeforeTheBackup(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		v := r.lease.Volume
		r.is(r.CloseVolume(ctx, v.ID, r.lease.Epoch), nil)
		r.ok(r.RemoveVolume(ctx, v.Name))
		r.ok(r.PurgeVolume(ctx, v.ID))
		r.is(r.PurgeDone(ctx, v.ID), nil)
		r.restore()
		r.is(r.resume(v), backend.ErrStaleEpoch)
	})
}

func TestOpensBringBackTheirNames(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: "next", Size: 1 << 30}))
		r.restore()
		pg, next := r.info("pg"), r.info("next")
		resume := func(id backend.VolumeID, as, gets string) {
			t.Helper()
			v := pg
			v.ID, v.Name = id, as
			r.is(r.resume(v), nil)
			if r.info(gets).ID != id {
				t.Errorf("%s is not %v", gets, id)
			}
		}
		resume(next.ID, "pg", "pg")
		r.info(fmt.Sprintf("recovered-%d", uint64(pg.ID)))
		resume(pg.ID, "next", "next")
		resume(50, "pg", "recovered-50") // that name is in use
		if all, err := r.Volumes(ctx, ""); err != nil || len(all) != 3 {
			t.Errorf("%+v, %v", all, err)
		}
	})
}

func TestRecordOfABackupLivesAsLongAsItsCloneNeedsIt(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		hasRecord := func(v backend.VolumeInfo) bool {
			record, err := r.Record(ctx, backend.BackupRecord(v.ID))
			return err == nil && string(record.Data) == "secret"
		}
		for _, name := range []string{"done", "purged"} {
			r.ok(r.CloneBackup(ctx, backend.VolumeSpec{Name: name, Size: 1 << 20}, "v/1", []byte("secret")))
		}
		done, purged := r.info("done"), r.info("purged")
		r.is(r.cut(ctx, "done@a"), backend.ErrBusy)
		r.ok(r.RemoveVolume(ctx, "purged"))
		if !hasRecord(done) || !hasRecord(purged) {
			t.Fatal("a record is missing")
		}
		lease, err := r.OpenVolume(ctx, "done", "gateway", backend.OpenExclusive)
		r.is(errors.Join(err, r.DetachSource(ctx, done.ID, lease.Epoch)), nil)
		r.ok(r.PurgeVolume(ctx, purged.ID))
		r.is(r.PurgeDone(ctx, purged.ID), nil)
		if hasRecord(done) || hasRecord(purged) {
			t.Error("a secret is kept")
		}

		r.restore()
		done.ID, done.Name = 50, "late"
		r.is(r.resume(done), nil)
		if r.info("late").Source != backend.FromBackup {
			t.Error("an open that is newer than the metadata has lost its backup")
		}
	})
}

func TestOpensOfClonesSayWhichSourceTheyNeed(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.is(r.cut(ctx, "pg@a"), nil)
		r.ok(r.CloneVolume(ctx, r.info("pg@a").ID, "flat"))
		r.restore()
		flat, late := r.info("flat"), r.info("flat")
		flat.Source, late.ID, late.Name = 0, 50, "late"
		r.is(errors.Join(r.resume(flat), r.resume(late)), nil)
		if r.info("flat").Source != 0 || r.info("late").Source != late.Source || r.info("pg@a").Clones != 1 {
			t.Error(r.Volumes(ctx, ""))
		}
		late.ID, late.Source = 51, r.lease.Volume.ID.At(9)
		r.is(r.resume(late), backend.ErrNotSupported) // without its source it would read zeros
	})
}

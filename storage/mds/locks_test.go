package mds_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// lockRig is the MDS of one machine through its restarts, with a clock that a test can set, and the snapshot pg@a.
type lockRig struct {
	cutRig
	offset           atomic.Int64
	volume, snapshot backend.VolumeID
}

func withLockRig(t *testing.T, test func(ctx context.Context, r *lockRig)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, r := t.Context(), &lockRig{cutRig: cutRig{t: t, db: outlasting{store.NewMemory()}}}
		r.restart()
		v, err := r.CreateVolume(ctx, backend.VolumeSpec{Name: "pg", Size: 1 << 30})
		r.volume, r.snapshot = v.ID, v.ID.At(1)
		r.is(err, nil)
		r.ok(r.BeginSnapshots(ctx, []string{"pg@a"}))
		r.is(r.FinishSnapshots(ctx, []backend.VolumeID{r.snapshot}), nil)
		test(ctx, r)
	})
}

// restart is a crash or a failover: the old MDS stores nothing more.
func (r *lockRig) restart() {
	if r.MDS != nil {
		r.Close()
	}
	r.MDS = newMDS(r.t, r.db, mds.Options{Log: quiet, Now: func() time.Time { return time.Now().Add(time.Duration(r.offset.Load())).Round(0) }})
	r.StartPurger(mds.PurgeOptions{Keep: time.Hour, Delete: new(chunkBin).delete})
}

func TestLockOnlyGrowsUpToTheMaximum(t *testing.T) {
	withLockRig(t, func(ctx context.Context, r *lockRig) {
		for _, d := range []time.Duration{0, -time.Hour, mds.DefaultMaxLock + 1} {
			r.is(errorOf(r.LockSnapshot(ctx, r.snapshot, d)), backend.ErrInvalid)
		}
		for _, c := range [][2]time.Duration{{2, 2}, {1, 2}, {3, 3}} {
			r.ok(r.LockSnapshot(ctx, r.snapshot, c[0]*time.Hour))
			s, err := r.Snapshot(ctx, "pg@a")
			v, _ := r.Volume(ctx, "pg")
			if want := time.Now().Add(c[1] * time.Hour); err != nil || !s.LockedUntil.Equal(want) || !v.LockedUntil.Equal(want) {
				t.Errorf("after a lock of %d hours: until %v, the volume until %v, %v", c[0], s.LockedUntil, v.LockedUntil, err)
			}
		}
		time.Sleep(3*time.Hour - time.Second)
		r.is(r.DropSnapshot(ctx, r.snapshot), backend.ErrBusy)
		time.Sleep(time.Second)
		if s, _ := r.Snapshot(ctx, "pg@a"); !s.LockedUntil.IsZero() {
			t.Errorf("a lock that has ended is shown until %v", s.LockedUntil)
		}
		r.is(r.DropSnapshot(ctx, r.snapshot), nil)
		r.is(errorOf(r.LockSnapshot(ctx, r.snapshot, time.Hour)), backend.ErrNotFound)
	})
}

func TestWrongClocksAndFailoversNeitherShortenALockNorMakeItEndless(t *testing.T) {
	const year = 365 * 24 * time.Hour
	withLockRig(t, func(ctx context.Context, r *lockRig) {
		time.Sleep(year) // of which nothing is stored
		r.ok(r.LockSnapshot(ctx, r.snapshot, 48*time.Hour))
		r.restart()
		for hour := range 48 {
			r.offset.Store(int64(time.Duration(hour%3-1) * 10 * year))
			r.is(r.DropSnapshot(ctx, r.snapshot), backend.ErrBusy)
			time.Sleep(time.Hour - time.Second)
			if hour%12 == 0 {
				r.restart()
			}
		}
		r.is(r.DropSnapshot(ctx, r.snapshot), backend.ErrBusy)
		time.Sleep(time.Hour)
		r.is(r.DropSnapshot(ctx, r.snapshot), nil)
	})
}

func TestLockedVolumeWaitsInTheRecycleBinWhileOthersExpire(t *testing.T) {
	withLockRig(t, func(ctx context.Context, r *lockRig) {
		wantInBin := func(after time.Duration, n int) {
			t.Helper()
			time.Sleep(after)
			if bin, err := r.Recycled(ctx); err != nil || len(bin) != n {
				t.Fatalf("the bin has %+v, %v; want %d volumes", bin, err, n)
			}
		}
		r.ok(r.LockSnapshot(ctx, r.snapshot, 5*time.Hour))
		r.ok(r.RemoveVolume(ctx, "pg"))
		r.is(errorOf(r.PurgeVolume(ctx, r.volume)), backend.ErrBusy)
		r.is(r.PurgeDone(ctx, r.volume), backend.ErrInvalid)
		createAndRemove(t, r.MDS, "early")
		wantInBin(4*time.Hour+50*time.Minute, 1)
		createAndRemove(t, r.MDS, "late")
		wantInBin(9*time.Minute, 2)
		wantInBin(2*time.Minute, 1)
		wantInBin(time.Hour, 0)
	})
}

// upgrade has the only chunkserver report a version.
func (r *cutRig) upgrade(to uint32) {
	r.ok(r.Heartbeat(r.t.Context(), backend.Report{Server: 1, UUID: "u", Version: to}))
	time.Sleep(2 * time.Second)
}

func TestFirstLockWaitsUntilAllServersAreUpgraded(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.is(r.cut(ctx, "pg@a"), nil)
		snapshot, others := r.lease.Volume.ID.At(1), error(nil)
		r.MDS = newMDS(t, outlasting{r.db}, mds.Options{Log: quiet, Cluster: &cluster.Options{}, Secrets: mds.SecretOptions{Share: func(context.Context) error { return others }}})
		r.upgrade(version.Release5)
		r.is(errorOf(r.LockSnapshot(ctx, snapshot, time.Hour)), backend.ErrNotSupported)
		r.upgrade(version.Release6)
		others = backend.ErrUnreachable
		r.is(errorOf(r.LockSnapshot(ctx, snapshot, time.Hour)), backend.ErrNotSupported)
		others = nil
		r.ok(r.LockSnapshot(ctx, snapshot, time.Hour))
		if raised, err := store.Read(ctx, r.db, store.HasSealedSecrets); !raised {
			t.Errorf("an MDS of 0.5.0 would accept the metadata (%v)", err)
		}
		others = backend.ErrUnreachable
		r.ok(r.LockSnapshot(ctx, snapshot, 2*time.Hour))
	})
}

func TestRestoreKeepsALockAndItsSegments(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		id := r.lease.Volume.ID
		r.upgrade(version.Release6)
		r.is(r.cut(ctx, "pg@a"), nil)
		r.ok(r.LockSnapshot(ctx, id.At(1), time.Hour))
		known, err := r.Segment(ctx, id, 1)
		r.is(errors.Join(err, r.db.Update(ctx, func(tx store.Txn) error {
			return errors.Join(errorOf(store.FenceVolumes(tx, 1, 1)), store.SkipIDs(tx, 1, 0, 1))
		})), nil)
		r.is(r.DropSnapshot(ctx, id.At(1)), backend.ErrBusy)
		r.is(errorOf(r.LockSnapshot(ctx, id.At(1), 2*time.Hour)), backend.ErrBusy)
		invented := newerSegment(r.MDS, known, 2)
		resumption := backend.Resumption{Volume: id, Epoch: r.lease.Epoch, Owner: "gw", KnowsPools: true, Segments: []backend.Segment{{Index: 1, Chunks: invented.Chunks}}}
		r.is(r.ResumeVolume(ctx, resumption), backend.ErrDenied)
		resumption.Segments = []backend.Segment{known, invented}
		r.is(r.ResumeVolume(ctx, resumption), nil)
	})
}

package mds_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// cutRig is an MDS with the open volume pg, and plays its only copyset.
type cutRig struct {
	*mds.MDS
	t     *testing.T
	db    store.Store
	lease backend.Lease
	kept  *keeper

	mu     sync.Mutex
	newest uint32
	living []uint32
	// onStep may refuse a step.
	onStep func(backend.SnapshotStep) error
}

type playedCopyset struct{ r *cutRig }

func (p playedCopyset) Versions(context.Context, backend.CopysetID, []backend.VolumeID) (map[backend.VolumeID]uint32, error) {
	time.Sleep(time.Millisecond)
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	return map[backend.VolumeID]uint32{p.r.lease.Volume.ID: p.r.newest}, nil
}

func (p playedCopyset) Step(_ context.Context, _ backend.CopysetID, s backend.SnapshotStep) error {
	r := p.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := errors.Join(s.Check(), r.onStep(s)); err != nil {
		return err
	}
	r.newest = max(r.newest, s.Version)
	switch s.Kind {
	case backend.StepCut:
		r.living = append(r.living, s.Version)
	case backend.StepKeep:
		r.living = slices.DeleteFunc(r.living, func(v uint32) bool { return v <= s.Version && !slices.Contains(s.Keep, v) })
	}
	return nil
}

func withCutRig(t *testing.T, test func(ctx context.Context, r *cutRig)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, r := t.Context(), &cutRig{t: t, db: store.NewMemory(), kept: &keeper{fenced: map[backend.VolumeID]backend.Epoch{}}}
		r.refuse(0, nil)
		r.MDS = newMDS(t, r.db, mds.Options{Log: quiet, LeaseTTL: time.Hour, Cluster: &cluster.Options{}, Chunks: r.kept, Snapshots: playedCopyset{r}})
		r.ok(r.Register(ctx, backend.ServerInfo{UUID: "u", Address: "h:1", PeerAddress: "h:2"}))
		r.ok(nil, r.CreateCopysets(ctx, 1, 1))
		r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: "pg", Size: 4 << 30}))
		r.lease = r.open("pg")
		r.ok(r.AllocateSegment(ctx, r.lease.Volume.ID, r.lease.Epoch, 1))
		test(ctx, r)
	})
}

func (r *cutRig) ok(_ any, err error) {
	r.t.Helper()
	r.is(err, nil)
}

func (r *cutRig) is(err, want error) {
	r.t.Helper()
	if !errors.Is(err, want) {
		r.t.Fatalf("got %v, want %v", err, want)
	}
}

func (r *cutRig) open(name string) backend.Lease {
	lease, err := r.OpenVolume(r.t.Context(), name, "gw", backend.OpenExclusive)
	r.is(err, nil)
	return lease
}

func (r *cutRig) cut(ctx context.Context, names ...string) error {
	_, err := r.CutSnapshots(ctx, names)
	return err
}

func (r *cutRig) refuse(kind backend.StepKind, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.onStep = func(s backend.SnapshotStep) error {
		if s.Kind == kind {
			return err
		}
		return nil
	}
}

func (r *cutRig) wantLiving(versions ...uint32) {
	r.t.Helper()
	time.Sleep(time.Minute)
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.living, versions) {
		r.t.Errorf("the copyset has the snapshots %v, want %v", r.living, versions)
	}
}

func TestFailedCutLeavesNothingAndARepeatedOneHappensOnce(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		request := mds.WithRequest(ctx, store.RequestID{1})
		r.refuse(backend.StepCut, backend.ErrConflict)
		r.is(r.cut(request, "pg@a"), backend.ErrUnreachable)
		_, err := r.Volume(ctx, "pg@a")
		r.is(err, backend.ErrNotFound)
		r.refuse(0, nil)
		r.is(r.cut(request, "pg@a"), nil)
		r.is(r.cut(request, "pg@a"), nil)
		r.is(r.cut(ctx, "pg@a"), backend.ErrExists)
		r.is(r.cut(ctx, "pg@b", "pg@c"), backend.ErrInvalid)
		r.wantLiving(2)
	})
}

func TestCutsOfOneVolumeWaitForEachOther(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: "log", Size: 1 << 30}))
		var cuts sync.WaitGroup
		for i := range 40 { // Each request has two attempts at once, and half of the requests have the other order.
			request := byte(i / 2)
			names := []string{fmt.Sprint("pg@", request), fmt.Sprint("log@", request)}
			if request%2 == 1 {
				slices.Reverse(names)
			}
			cuts.Go(func() {
				if err := r.cut(mds.WithRequest(ctx, store.RequestID{1, request}), names...); err != nil {
					t.Error(err)
				}
			})
		}
		cuts.Wait()
		if made, err := r.ListSnapshots(ctx, ""); len(made) != 40 {
			t.Errorf("%d snapshots: %v", len(made), err)
		}
	})
}

func TestCutFailsIfAVolumeSpreadsMeanwhile(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.ok(r.CreateVolume(ctx, backend.VolumeSpec{Name: "empty", Size: 1 << 30}))
		empty := r.open("empty")
		r.onStep = func(backend.SnapshotStep) error {
			_, err := r.AllocateSegment(ctx, empty.Volume.ID, empty.Epoch, 0)
			return err
		}
		r.is(r.cut(ctx, "pg@a", "empty@a"), backend.ErrUnreachable)
		r.wantLiving()
	})
}

func TestSnapshotLacksNewerSegments(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.is(r.cut(ctx, "pg@a"), nil)
		r.ok(r.AllocateSegment(ctx, r.lease.Volume.ID, r.lease.Epoch, 0))
		id := r.open("pg@a").Volume.ID
		if segments, err := r.Segments(ctx, id); err != nil || len(segments) != 1 || segments[0].Index != 1 {
			r.t.Errorf("%d segments, %v", len(segments), err)
		}
		_, err := r.Segment(ctx, id, 0)
		r.is(err, backend.ErrNotFound)
	})
}

func TestLateRenewalDoesNotKeepAClosedSnapshot(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.is(r.cut(ctx, "pg@a"), nil)
		open := r.open("pg@a")
		r.is(r.CloseVolume(ctx, open.Volume.ID, open.Epoch), nil)
		_, err := r.Renew(ctx, []backend.Open{{Volume: open.Volume.ID, Epoch: open.Epoch}})
		r.is(err, nil)
		r.is(r.DropSnapshot(ctx, open.Volume.ID), nil)
	})
}

func TestSnapshotStaysWhileItIsOpen(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.is(errors.Join(r.cut(ctx, "pg@a"), r.cut(ctx, "pg@b"), r.CloseVolume(ctx, r.lease.Volume.ID, r.lease.Epoch)), nil)
		closed, silent := r.open("pg@b"), r.open("pg@b")
		id := closed.Volume.ID
		r.is(r.CloseVolume(ctx, id, closed.Epoch), nil)
		r.is(r.DropSnapshot(ctx, id), backend.ErrBusy)
		_, err := r.RemoveVolume(ctx, "pg")
		r.is(err, backend.ErrBusy)

		time.Sleep(time.Hour)
		r.refuse(backend.StepKeep, backend.ErrUnreachable)
		r.is(r.DropSnapshot(ctx, id), nil)
		if updates, err := r.Renew(ctx, []backend.Open{{Volume: id, Epoch: silent.Epoch}}); len(updates) != 1 || !updates[0].Lost {
			r.t.Errorf("its reader hears %+v, %v", updates, err)
		}
		r.is(r.cut(ctx, "pg@b"), nil)
		r.wantLiving(1, 2, 3)
		r.refuse(0, nil)
		r.wantLiving(1, 3)
	})
}

func TestNewerSnapshotsStayUntilARestoreIsAccepted(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.is(errors.Join(r.cut(ctx, "pg@a"), r.cut(ctx, "pg@b")), nil)
		r.newest, r.living = 4, []uint32{1, 2, 3, 4}
		r.is(r.db.Update(ctx, func(tx store.Txn) error { return store.SkipIDs(tx, 1, 5e9, 9e9) }), nil)
		r.is(r.cut(ctx, "pg@c"), backend.ErrBusy)
		r.is(r.DropSnapshot(ctx, r.lease.Volume.ID.At(2)), nil)
		r.wantLiving(1, 2, 3, 4)
		r.is(r.AcceptRestore(ctx), backend.ErrBusy)
		r.is(r.AcceptRestoreGivingUp(ctx, []backend.VolumeID{r.lease.Volume.ID}), nil)
		r.is(r.cut(ctx, "pg@c"), nil)
		r.wantLiving(1, 5)
	})
}

func TestCutThatOutlastsTheTermSendsTheClientOn(t *testing.T) {
	withCutRig(t, func(ctx context.Context, r *cutRig) {
		r.refuse(backend.StepPrepare, errors.Join(&backend.OtherMDSError{}, backend.ErrNotLeader))
		if err := r.cut(ctx, "pg@a"); !errors.Is(err, backend.ErrClosed) || errors.Is(err, backend.ErrNotLeader) {
			t.Errorf("got %v, want only ErrClosed, after which clients ask the next MDS", err)
		}
	})
}

package mds_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const leaseTTL = 10 * time.Second

func openAs(m *mds.MDS, t *testing.T, owner string, mode backend.OpenMode) (backend.Lease, error) {
	t.Helper()
	return m.OpenVolume(t.Context(), "v", owner, mode)
}

func newLeaseMDS(t *testing.T, db store.Store, now *clock) *mds.MDS {
	t.Helper()
	return newMDS(t, db, mds.Options{Now: now.Now, LeaseTTL: leaseTTL})
}

func createV(t *testing.T, m *mds.MDS) backend.VolumeInfo {
	t.Helper()
	v, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 4 << 30})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestSilentOpensExcludeNobody(t *testing.T) {
	renew := func(m *mds.MDS, l backend.Lease, o backend.Open) error {
		o.Volume, o.Epoch = l.Volume.ID, l.Epoch
		_, err := m.Renew(context.Background(), []backend.Open{o})
		return err
	}
	for name, c := range map[string]struct {
		stir func(*mds.MDS, backend.Lease) error // what the holder does just before its time is over
		free bool
	}{
		"silent":         {func(*mds.MDS, backend.Lease) error { return nil }, true},
		"renews":         {func(m *mds.MDS, l backend.Lease) error { return renew(m, l, backend.Open{}) }, false},
		"follows":        {func(m *mds.MDS, l backend.Lease) error { return renew(m, l, backend.Open{Follows: true}) }, true},
		"renews another": {func(m *mds.MDS, l backend.Lease) error { l.Epoch--; return renew(m, l, backend.Open{}) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			now := newClock()
			m := newLeaseMDS(t, store.NewMemory(), now)
			v := createV(t, m)
			now.advance(leaseTTL) // what was before the start of the MDS does not count any more
			held, err := openAs(m, t, "a", backend.OpenExclusive)
			if err != nil {
				t.Fatal(err)
			}
			now.advance(leaseTTL - 1)
			if _, err := openAs(m, t, "early", backend.OpenExclusive); !errors.Is(err, backend.ErrBusy) {
				t.Errorf("open before the time: %v, want ErrBusy", err)
			}
			if err := c.stir(m, held); err != nil {
				t.Fatal(err)
			}
			now.advance(1)
			lease, err := openAs(m, t, "b", backend.OpenExclusive)
			if !c.free {
				if !errors.Is(err, backend.ErrBusy) {
					t.Errorf("got epoch %d, %v, want ErrBusy", lease.Epoch, err)
				}
				return
			}
			if err != nil || lease.Epoch <= held.Epoch || !lease.Taken {
				t.Fatalf("lease %+v after epoch %d, %v, want a new one that was taken", lease, held.Epoch, err)
			}
			if _, err := m.AllocateSegment(t.Context(), v.ID, held.Epoch, 0); !errors.Is(err, backend.ErrStaleEpoch) {
				t.Errorf("the silent one comes back and allocates: %v, want ErrStaleEpoch", err)
			}
		})
	}
}

// TestWhoFollowsHearsOfSilence: nothing that is stored changes by it.
func TestWhoFollowsHearsOfSilence(t *testing.T) {
	now := newClock()
	m := newLeaseMDS(t, store.NewMemory(), now)
	createV(t, m)
	now.advance(leaseTTL)
	held, err := openAs(m, t, "a", backend.OpenExclusive)
	if err != nil {
		t.Fatal(err)
	}
	follower := backend.Open{Volume: held.Volume.ID, Epoch: held.Epoch, Follows: true}
	hears := func(when string, opens ...backend.Open) (told, free bool) {
		t.Helper()
		updates, err := m.Renew(t.Context(), append(opens, follower))
		if err != nil {
			t.Fatalf("%s: %v", when, err)
		}
		for _, n := range updates {
			if n.Open == len(opens) {
				follower.Mark, told, free = n.Mark, true, n.Free
			}
		}
		return told, free
	}
	for _, step := range []struct {
		when       string
		after      time.Duration
		told, free bool
	}{
		{"at first", 0, true, false},
		{"just before its time is over", leaseTTL - 1, false, false},
		{"then", 1, true, true},
		{"later", leaseTTL, false, false},
	} {
		now.advance(step.after)
		if told, free := hears(step.when); told != step.told || free != step.free {
			t.Errorf("%s: updates %t, free %t; want %t, %t", step.when, told, free, step.told, step.free)
		}
	}
	// The holder was only slow.
	hears("as it comes back", backend.Open{Volume: held.Volume.ID, Epoch: held.Epoch})
	if told, free := hears("once it is back"); !told || free {
		t.Errorf("once it is back: updates %t, free %t; want updates that it is not free", told, free)
	}
}

func TestJustStartedNoDiskIsMoved(t *testing.T) {
	now := newClock()
	db := store.NewMemory()
	m := newLeaseMDS(t, db, now)
	createV(t, m)
	held, err := openAs(m, t, "a", backend.OpenExclusive)
	if err != nil {
		t.Fatal(err)
	}
	m = newLeaseMDS(t, db, now)
	if _, err := openAs(m, t, "b", backend.OpenMove); !errors.Is(err, backend.ErrUnreachable) {
		t.Errorf("before the holder was heard of: %v, want ErrUnreachable", err)
	}
	open := backend.Open{Volume: held.Volume.ID, Epoch: held.Epoch, Disk: true}
	if _, err := m.Renew(t.Context(), []backend.Open{open}); err != nil {
		t.Fatal(err)
	}
	if _, err := openAs(m, t, "b", backend.OpenMove); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("of a disk: %v, want ErrBusy", err)
	}
}

func TestAllocatingAndOpeningKeepAnOwnerAlive(t *testing.T) {
	now := newClock()
	m := newLeaseMDS(t, store.NewMemory(), now)
	v := createV(t, m)
	lease, err := openAs(m, t, "a", backend.OpenExclusive)
	if err != nil {
		t.Fatal(err)
	}
	for range 5 {
		now.advance(leaseTTL - 1)
		if _, err := m.AllocateSegment(t.Context(), v.ID, lease.Epoch, 0); err != nil {
			t.Fatal(err)
		}
		if _, err := openAs(m, t, "b", backend.OpenExclusive); !errors.Is(err, backend.ErrBusy) {
			t.Fatalf("open while the owner allocates: %v, want ErrBusy", err)
		}
	}
	now.advance(leaseTTL)
	if _, err := openAs(m, t, "b", backend.OpenExclusive); err != nil {
		t.Errorf("open after silence: %v", err)
	}
}

func TestRestartOfTheMDSIsNotTheOwnersSilence(t *testing.T) {
	now := newClock()
	db := store.NewMemory()
	m := newLeaseMDS(t, db, now)
	createV(t, m)
	if _, err := openAs(m, t, "a", backend.OpenExclusive); err != nil {
		t.Fatal(err)
	}
	now.advance(time.Hour) // the MDS was away
	m = newLeaseMDS(t, db, now)
	now.advance(leaseTTL - 1)
	if _, err := openAs(m, t, "b", backend.OpenExclusive); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("just after the restart: %v, want ErrBusy", err)
	}
	now.advance(1)
	if _, err := openAs(m, t, "b", backend.OpenExclusive); err != nil {
		t.Errorf("owner silent since the restart: %v", err)
	}
}

func TestVolumeOfASilentOwnerCanBeRemoved(t *testing.T) {
	now := newClock()
	m := newLeaseMDS(t, store.NewMemory(), now)
	v := createV(t, m)
	lease, err := openAs(m, t, "a", backend.OpenExclusive)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.RemoveVolume(t.Context(), "v"); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("remove while the owner lives: %v, want ErrBusy", err)
	}
	now.advance(leaseTTL)
	if _, err := m.RemoveVolume(t.Context(), "v"); err != nil {
		t.Fatal(err)
	}
	if _, err := m.RecoverVolume(t.Context(), v.ID, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := m.AllocateSegment(t.Context(), v.ID, lease.Epoch, 0); !errors.Is(err, backend.ErrStaleEpoch) {
		t.Errorf("the silent one comes back: %v, want ErrStaleEpoch", err)
	}
	if fresh, err := openAs(m, t, "b", backend.OpenExclusive); err != nil || fresh.Epoch <= lease.Epoch || !fresh.Taken {
		t.Errorf("lease %+v after epoch %d, %v: want one that was taken from the silent one", fresh, lease.Epoch, err)
	}
}

func TestVolumeOfASilentOwnerCanBeRenamed(t *testing.T) {
	now := newClock()
	m := newLeaseMDS(t, store.NewMemory(), now)
	v := createV(t, m)
	lease, err := openAs(m, t, "a", backend.OpenExclusive)
	if err != nil {
		t.Fatal(err)
	}
	now.advance(leaseTTL)
	if _, err := m.RenameVolume(t.Context(), v.ID, "w"); err != nil {
		t.Fatal(err)
	}
	if _, err := m.AllocateSegment(t.Context(), v.ID, lease.Epoch, 0); !errors.Is(err, backend.ErrStaleEpoch) {
		t.Errorf("the silent one comes back: %v, want ErrStaleEpoch", err)
	}
}

func TestLeasesOfOneMachineNeverEnd(t *testing.T) {
	now := newClock()
	m := newMDS(t, store.NewMemory(), mds.Options{Now: now.Now})
	createV(t, m)
	if _, err := openAs(m, t, "a", backend.OpenExclusive); err != nil {
		t.Fatal(err)
	}
	now.advance(1000 * time.Hour)
	if _, err := openAs(m, t, "b", backend.OpenExclusive); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("open after long: %v, want ErrBusy", err)
	}
}

func TestBackgroundWorkWaitsLongerForASilentOwner(t *testing.T) {
	now := newClock()
	m := newLeaseMDS(t, store.NewMemory(), now)
	createV(t, m)
	now.advance(time.Hour)
	if _, err := openAs(m, t, "a", backend.OpenExclusive); err != nil {
		t.Fatal(err)
	}
	now.advance(2*leaseTTL - time.Second)
	if _, err := openAs(m, t, "b", backend.OpenBackground); !errors.Is(err, backend.ErrBusy) {
		t.Fatalf("before its time: %v", err)
	}
	now.advance(time.Second)
	if l, err := openAs(m, t, "b", backend.OpenBackground); err != nil || !l.Taken {
		t.Errorf("%+v, %v", l, err)
	}
}

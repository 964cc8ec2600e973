package mds_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestStoreOfAnotherLayoutOrClusterIsRefused(t *testing.T) {
	db := store.NewMemory()
	defer db.Close()
	if _, err := mds.New(db, mds.Options{StoreID: "one"}); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"one", ""} {
		if _, err := mds.New(db, mds.Options{StoreID: id}); err != nil {
			t.Errorf("open again as %q: %v", id, err)
		}
	}
	if _, err := mds.New(db, mds.Options{StoreID: "two"}); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("open as another store: %v, want ErrInvalid", err)
	}
	err := db.Update(t.Context(), func(tx store.Txn) error { return tx.Put([]byte("mformat"), []byte{8}) })
	if err != nil {
		t.Fatal(err)
	}
	if _, err := mds.New(db, mds.Options{StoreID: "one"}); !errors.Is(err, backend.ErrNotSupported) {
		t.Errorf("open a newer layout: %v, want ErrNotSupported", err)
	}
}

// stopping is a Store whose Updates fail once a number of them have passed, as
// after a crash.
type stopping struct {
	store.Store
	left int
}

var errStopped = errors.New("stopped")

func (s *stopping) Update(ctx context.Context, fn func(store.Txn) error) error {
	if s.left == 0 {
		return errStopped
	}
	s.left--
	return s.Store.Update(ctx, fn)
}

func TestPurgeCutShortAnywhereCanBeFinished(t *testing.T) {
	const segments = 200 // several transactions' worth
	geometry := backend.Geometry{BlockSize: 4096, ChunkSize: 64 << 10, SegmentSize: 64 << 10}
	finished := false
	for passed := 0; !finished; passed++ {
		db := &stopping{Store: store.NewMemory(), left: -1}
		m := newMDS(t, db, mds.Options{})
		v, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: segments * geometry.SegmentSize, Geometry: geometry})
		if err != nil {
			t.Fatal(err)
		}
		lease, err := m.OpenVolume(t.Context(), "v", "gw", backend.OpenExclusive)
		if err != nil {
			t.Fatal(err)
		}
		for i := range backend.SegmentIndex(segments) {
			if _, err := m.AllocateSegment(t.Context(), v.ID, lease.Epoch, i); err != nil {
				t.Fatal(err)
			}
		}
		if err := m.CloseVolume(t.Context(), v.ID, lease.Epoch); err != nil {
			t.Fatal(err)
		}
		if _, err := m.RemoveVolume(t.Context(), "v"); err != nil {
			t.Fatal(err)
		}

		db.left = passed
		got, err := m.PurgeVolume(t.Context(), v.ID)
		if err == nil {
			if len(got) != segments {
				t.Fatalf("%d segments to delete, want %d", len(got), segments)
			}
			err = m.PurgeDone(t.Context(), v.ID)
		}
		finished = err == nil
		if !finished && !errors.Is(err, errStopped) {
			t.Fatalf("stopped after %d updates: %v", passed, err)
		}
		db.left = -1

		if !finished {
			if bin, err := m.Recycled(t.Context()); err != nil || len(bin) != 1 {
				t.Fatalf("stopped after %d updates: %d in the bin, %v, want 1", passed, len(bin), err)
			}
			due, err := m.Looker(time.Hour)(t.Context())
			if err != nil || (len(due) == 1) != (passed > 0) {
				t.Fatalf("stopped after %d updates: due %v, %v", passed, due, err)
			}
			if _, err := m.PurgeVolume(t.Context(), v.ID); err != nil {
				t.Fatal(err)
			}
			if err := m.PurgeDone(t.Context(), v.ID); err != nil {
				t.Fatal(err)
			}
		}
		left := 0
		err = m.EachChunk(t.Context(), func(backend.ChunkRef) { left++ })
		if bin, binErr := m.Recycled(t.Context()); err != nil || binErr != nil || left != 0 || len(bin) != 0 {
			t.Fatalf("stopped after %d updates and finished: %d chunks, %d in the bin, %v, %v", passed, left, len(bin), err, binErr)
		}
		if passed > 100 {
			t.Fatal("the purge never finishes")
		}
	}
}

func TestReleaseAllFreesEveryVolumeAndKeepsEpochs(t *testing.T) {
	m := newMDS(t, store.NewMemory(), mds.Options{})
	var leases []backend.Lease
	for i, mode := range []backend.OpenMode{backend.OpenExclusive, backend.OpenTakeOver, backend.OpenExclusive} {
		name := fmt.Sprintf("d/v%d", i)
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 30}); err != nil {
			t.Fatal(err)
		}
		lease, err := m.OpenVolume(t.Context(), name, "dead", mode)
		if err != nil {
			t.Fatal(err)
		}
		leases = append(leases, lease)
	}
	if err := m.CloseVolume(t.Context(), leases[2].Volume.ID, leases[2].Epoch); err != nil {
		t.Fatal(err)
	}
	if n, err := m.ReleaseAll(t.Context()); err != nil || n != 2 {
		t.Errorf("released %d, %v, want the 2 that were open", n, err)
	}
	for _, old := range leases {
		fresh, err := m.OpenVolume(t.Context(), old.Volume.Name, "alive", backend.OpenExclusive)
		if err != nil || fresh.Epoch <= old.Epoch {
			t.Errorf("%s: epoch %d after %d, %v", old.Volume.Name, fresh.Epoch, old.Epoch, err)
		}
	}
}

func TestExpiredVolumeIsPurgedOnlyIfStillExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keep = 2 * time.Minute
		m := newMDS(t, store.NewMemory(), mds.Options{})
		var ids []backend.VolumeID
		for _, name := range []string{"old", "young"} {
			ids = append(ids, createAndRemove(t, m, name))
			time.Sleep(time.Minute)
		}
		if due, err := m.Looker(keep)(t.Context()); err != nil || len(due) != 1 || due[0] != ids[0] {
			t.Fatalf("due %v, %v", due, err)
		}
		if err := mds.PurgeExpired(t.Context(), m, ids[1], keep); !errors.Is(err, backend.ErrBusy) {
			t.Errorf("young volume: %v, want ErrBusy", err)
		}
		if _, err := m.RecoverVolume(t.Context(), ids[0], ""); err != nil {
			t.Fatal(err)
		}
		if err := mds.PurgeExpired(t.Context(), m, ids[0], keep); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("recovered volume: %v, want ErrInvalid", err)
		}
		if _, err := m.RemoveVolume(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		if err := mds.PurgeExpired(t.Context(), m, ids[0], keep); !errors.Is(err, backend.ErrBusy) {
			t.Errorf("volume that was removed again: %v, want ErrBusy", err)
		}
		if err := mds.PurgeExpired(t.Context(), m, ids[0], 0); err != nil {
			t.Errorf("expired volume: %v", err)
		}
	})
}

func BenchmarkAllocateSegment(b *testing.B) {
	for _, callers := range []int{1, 16} {
		b.Run(fmt.Sprintf("callers=%d", callers), func(b *testing.B) {
			db, err := store.OpenBolt(filepath.Join(b.TempDir(), "meta.db"))
			if err != nil {
				b.Fatal(err)
			}
			m, err := mds.New(db, mds.Options{})
			if err != nil {
				b.Fatal(err)
			}
			defer m.Close()
			if _, err := m.CreateVolume(b.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 50}); err != nil {
				b.Fatal(err)
			}
			lease, err := m.OpenVolume(b.Context(), "v", "gw", backend.OpenExclusive)
			if err != nil {
				b.Fatal(err)
			}
			work := make(chan backend.SegmentIndex)
			errs := make(chan error, callers)
			b.ResetTimer()
			for range callers {
				go func() {
					var failed error
					for i := range work {
						if _, err := m.AllocateSegment(context.Background(), lease.Volume.ID, lease.Epoch, i); err != nil {
							failed = err
						}
					}
					errs <- failed
				}()
			}
			for i := range b.N {
				work <- backend.SegmentIndex(i)
			}
			close(work)
			for range callers {
				if err := <-errs; err != nil {
					b.Error(err)
				}
			}
		})
	}
}

func TestPurgedVolumesLeaveNothingInTheStore(t *testing.T) {
	db := store.NewMemory()
	now := newClock()
	m := newMDS(t, db, mds.Options{Now: now.Now})
	keys := func() (n map[byte]int) {
		t.Helper()
		err := db.View(t.Context(), func(tx store.Txn) error {
			n = map[byte]int{}
			return tx.Scan(nil, nil, func(key, _ []byte) (bool, error) { n[key[0]]++; return true, nil })
		})
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	rng := rand.New(rand.NewPCG(1, 2))
	live := func(i int) {
		named := func() context.Context { return request(t, rng.Uint64()) }
		name := fmt.Sprintf("tenant-%d/volume", i)
		v, err := m.CreateVolume(named(), backend.VolumeSpec{Name: name, Size: 1 << 30})
		if err != nil {
			t.Fatal(err)
		}
		lease, err := m.OpenVolume(named(), name, fmt.Sprint("gw-", i), backend.OpenExclusive)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := m.AllocateSegment(t.Context(), v.ID, lease.Epoch, 0); err != nil {
			t.Fatal(err)
		}
		if err := m.CloseVolume(named(), v.ID, lease.Epoch); err != nil {
			t.Fatal(err)
		}
		if _, err := m.RemoveVolume(named(), name); err != nil {
			t.Fatal(err)
		}
		if _, err := m.PurgeVolume(t.Context(), v.ID); err != nil {
			t.Fatal(err)
		}
		if err := m.PurgeDone(t.Context(), v.ID); err != nil {
			t.Fatal(err)
		}
		now.advance(100 * time.Second)
	}
	live(0)
	first := keys()
	const volumes = 400 // in eleven hours
	for i := range volumes {
		live(i + 1)
	}
	last := keys()
	if fresh := 4 * 9; last['q'] > 2*fresh {
		t.Errorf("%d requests are remembered, of which %d are not old", last['q'], fresh)
	}
	delete(first, 'q')
	delete(last, 'q')
	if !maps.Equal(first, last) {
		t.Errorf("keys by kind after %d volumes: %v, after one: %v", volumes, last, first)
	}
}

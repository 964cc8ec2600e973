package mds_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// chunkBin deletes chunks, and fails as it is told.
type chunkBin struct {
	mu      sync.Mutex
	deleted map[backend.ChunkID]int // guarded by mu
	calls   int                     // guarded by mu
	failAt  int                     // guarded by mu: the call that fails, 0 for none
}

var errChunksAway = errors.New("chunkservers are away")

func (b *chunkBin) delete(_ context.Context, _ backend.VolumeID, chunks []backend.ChunkRef) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.calls++
	if b.calls == b.failAt {
		return errChunksAway
	}
	for _, c := range chunks {
		b.deleted[c.ID]++
	}
	return nil
}

func (b *chunkBin) count() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.deleted)
}

func TestPurgeGoesOnAfterAFailureAndARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := store.NewMemory()
		m := newMDS(t, db, mds.Options{Log: quiet})
		lease := openMany(t, m, "v", 300)
		var all []backend.ChunkID
		for i := range backend.SegmentIndex(300) {
			for _, c := range allocate(t, m, lease, i) {
				all = append(all, c.ID)
			}
		}
		if err := m.CloseVolume(t.Context(), lease.Volume.ID, lease.Epoch); err != nil {
			t.Fatal(err)
		}
		bin := &chunkBin{deleted: map[backend.ChunkID]int{}, failAt: 2}
		opts := mds.PurgeOptions{Keep: time.Hour, Delete: bin.delete}
		purger := m.StartPurger(opts)
		synctest.Wait()
		if _, err := m.RemoveVolume(t.Context(), "v"); err != nil {
			t.Fatal(err)
		}
		m.WakePurger()
		time.Sleep(time.Hour - 1)
		synctest.Wait()
		if n := bin.count(); n != 0 {
			t.Fatalf("%d chunks deleted while the volume can be recovered", n)
		}
		time.Sleep(2 * time.Nanosecond)
		synctest.Wait()
		if n := bin.count(); n == 0 || n >= len(all) {
			t.Fatalf("%d of %d chunks deleted when deletion failed", n, len(all))
		}
		purger.Stop()
		if infos, err := m.Recycled(t.Context()); err != nil || len(infos) != 1 {
			t.Fatalf("bin after a purge cut short: %+v, %v", infos, err)
		}

		again := newMDS(t, db, mds.Options{Log: quiet})
		purger = again.StartPurger(opts)
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		purger.Stop()
		for _, id := range all {
			if bin.deleted[id] == 0 {
				t.Errorf("%s was never deleted", id)
			}
		}
		if infos, err := again.Recycled(t.Context()); err != nil || len(infos) != 0 {
			t.Errorf("bin after the purge: %+v, %v", infos, err)
		}
		if len(bin.deleted) != len(all) || !slices.IsSorted(all) {
			t.Errorf("%d chunks deleted of %d", len(bin.deleted), len(all))
		}
	})
}

// openMany creates a volume of n segments of 4 chunks, and opens it.
func openMany(t *testing.T, m *mds.MDS, name string, n int64) backend.Lease {
	t.Helper()
	g := backend.Geometry{BlockSize: 4096, ChunkSize: 64 << 10, SegmentSize: 256 << 10}
	if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: n * g.SegmentSize, Geometry: g}); err != nil {
		t.Fatal(err)
	}
	lease, err := m.OpenVolume(t.Context(), name, "gw", backend.OpenExclusive)
	if err != nil {
		t.Fatal(err)
	}
	return lease
}

func allocate(t *testing.T, m *mds.MDS, l backend.Lease, i backend.SegmentIndex) []backend.ChunkRef {
	t.Helper()
	s, err := m.AllocateSegment(t.Context(), l.Volume.ID, l.Epoch, i)
	if err != nil {
		t.Fatal(err)
	}
	return s.Chunks
}

// Two purges of one volume would delete its chunks twice, and the slower one would fail.
func TestPurgerLeavesAPurgeToItsCallerForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMDS(t, store.NewMemory(), mds.Options{Log: quiet})
		lease := openMany(t, m, "v", 1)
		chunks := allocate(t, m, lease, 0)
		if err := m.CloseVolume(t.Context(), lease.Volume.ID, lease.Epoch); err != nil {
			t.Fatal(err)
		}
		if _, err := m.RemoveVolume(t.Context(), "v"); err != nil {
			t.Fatal(err)
		}
		if _, err := m.PurgeVolume(t.Context(), lease.Volume.ID); err != nil {
			t.Fatal(err)
		}
		bin := &chunkBin{deleted: map[backend.ChunkID]int{}}
		defer m.StartPurger(mds.PurgeOptions{Delete: bin.delete}).Stop()
		time.Sleep(50 * time.Second)
		if segments, err := m.PurgeVolume(t.Context(), lease.Volume.ID); err != nil || len(segments) != 1 || bin.count() != 0 {
			t.Fatalf("the caller gets %d segments, %v; the purger has deleted %d chunks", len(segments), err, bin.count())
		}
		time.Sleep(3 * time.Minute) // the caller has died
		if infos, err := m.Recycled(t.Context()); err != nil || len(infos) != 0 || bin.count() != len(chunks) {
			t.Errorf("bin %+v, %v; %d of %d chunks deleted", infos, err, bin.count(), len(chunks))
		}
	})
}

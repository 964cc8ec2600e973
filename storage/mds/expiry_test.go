package mds_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func createAndRemove(t *testing.T, m *mds.MDS, name string) backend.VolumeID {
	t.Helper()
	v, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 30})
	if err == nil {
		_, err = m.RemoveVolume(t.Context(), name)
	}
	if err != nil {
		t.Fatal(err)
	}
	m.WakePurger()
	return v.ID
}

// outlasting is a store that the next MDS can have.
type outlasting struct{ store.Store }

func (outlasting) Close() error { return nil }

// asRelease3 takes the uptime from a volume in the recycle bin.
func asRelease3(t *testing.T, db store.Store, id backend.VolumeID) {
	err := db.Update(t.Context(), func(tx store.Txn) error {
		v, err := store.GetVolume(tx, id)
		if err != nil {
			return err
		}
		return store.PutRecycled(tx, v)
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestJumpsOfTheClockPurgeNoVolumeEarlyAndLeaveNoneBehind(t *testing.T) {
	const day, keep = 24 * time.Hour, mds.DefaultRecycleKeep
	for seed := range uint64(8) {
		synctest.Test(t, func(t *testing.T) {
			rng, db := rand.New(rand.NewPCG(seed, 0)), outlasting{store.NewMemory()}
			var offset atomic.Int64
			var removedAt sync.Map
			var m *mds.MDS
			restart := func() {
				if m != nil {
					m.Close() // as in a crash, the purger stores nothing
				}
				m = newMDS(t, db, mds.Options{Log: quiet, Now: func() time.Time { return time.Now().Add(time.Duration(offset.Load())).Round(0) }})
				m.StartPurger(mds.PurgeOptions{Delete: new(chunkBin).delete, Expired: func(v backend.VolumeInfo) {
					at, _ := removedAt.LoadAndDelete(v.ID)
					if kept := time.Since(at.(time.Time)); kept < keep || kept > keep+day/2 {
						t.Errorf("seed %d: %s was purged after %v", seed, v.Name, kept)
					}
				}})
			}
			restart()
			for i := range 60 {
				switch rng.IntN(4) {
				case 0:
					offset.Store(int64([]time.Duration{0, 365 * day, 8 * day, -8 * day, -29 * 365 * day}[rng.IntN(5)]))
					m.WakePurger()
				case 1:
					restart()
				case 2:
					id := createAndRemove(t, m, fmt.Sprint("v", i))
					removedAt.Store(id, time.Now())
					synctest.Wait()
					asRelease3(t, db, id)
					restart()
				default:
					removedAt.Store(createAndRemove(t, m, fmt.Sprint("v", i)), time.Now())
				}
				time.Sleep(time.Duration(rng.Int64N(int64(day))))
			}
			time.Sleep(keep + day)
			if bin, err := m.Recycled(t.Context()); err != nil || len(bin) > 0 {
				t.Errorf("seed %d: in the end, the bin has %v, %v", seed, bin, err)
			}
		})
	}
}

func TestAnMDSThatRestartsEveryFewMinutesStillPurges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := outlasting{store.NewMemory()}
		createAndRemove(t, newMDS(t, db, mds.Options{Log: quiet}), "v")
		for range 31 {
			m := newMDS(t, db, mds.Options{Log: quiet})
			m.StartPurger(mds.PurgeOptions{Keep: time.Hour, Delete: new(chunkBin).delete})
			time.Sleep(3 * time.Minute)
			m.Close()
		}
		if bin, err := newMDS(t, db, mds.Options{Log: quiet}).Recycled(t.Context()); err != nil || len(bin) > 0 {
			t.Errorf("the bin has %v, %v", bin, err)
		}
	})
}

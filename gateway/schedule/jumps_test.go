package schedule

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// watchedShelf notes for how long each snapshot has really existed.
type watchedShelf struct {
	shelf
	born  []time.Time
	lived []time.Duration
}

func (s *watchedShelf) CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	if slices.ContainsFunc(s.all, func(v backend.VolumeInfo) bool { return v.Name == names[0] }) {
		return nil, backend.ErrExists
	}
	s.born = append(s.born, time.Now())
	return s.shelf.CreateSnapshots(ctx, names)
}

func (s *watchedShelf) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	i := slices.IndexFunc(s.all, func(v backend.VolumeInfo) bool { return v.Name == name })
	s.lived, s.born = append(s.lived, time.Since(s.born[i])), slices.Delete(s.born, i, i+1)
	return s.shelf.RemoveSnapshot(ctx, name)
}

// The clock jumps by years, while the gateway runs and while it restarts. Without any jump, a snapshot lives for as
// many intervals as are kept, less the part of an interval by which its turn was late.
func TestJumpsOfTheClockDeleteNoSnapshotEarlyAndLeaveNoneBehind(t *testing.T) {
	for seed := range uint64(12) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			every, keep, count := 6*time.Hour, Keep{Last: 8}, 8
			if seed%2 == 1 {
				every, keep, count = day, Keep{Daily: 7}, 7
			}
			store := must(embedded.OpenMemory(embedded.Options{}))
			t.Cleanup(func() { store.Close() })
			must(store.Meta().CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1}))
			var offset atomic.Int64
			snapshots := new(watchedShelf)
			o := Options{Meta: store.Meta(), Snapshots: snapshots, Logger: slog.New(slog.DiscardHandler)}
			o.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
			must(0, New(o).Set(t.Context(), Schedule{Volume: "v", Every: every, Keep: keep}))
			start := func() (stop func()) {
				ctx, cancel := context.WithCancel(t.Context())
				go New(o).Serve(ctx)
				return func() { cancel(); synctest.Wait() }
			}
			stop := start()
			time.Sleep(10 * every)
			for i := range 6 {
				restarts, wrong := rng.IntN(2) == 0, []time.Duration{365 * day, 30 * day, -29 * 365 * day}[rng.IntN(3)]
				synctest.Wait()
				if restarts {
					stop()
				}
				offset.Store(int64(wrong) * int64(1-i%2))
				if restarts {
					stop = start()
				}
				time.Sleep(longestSleep + time.Duration(rng.Int64N(int64(every)/(1+rng.Int64N(20)))))
			}
			time.Sleep(25 * every)
			stop()
			if shortest := slices.Min(snapshots.lived); shortest < time.Duration(count-1)*every {
				t.Errorf("seed %d: a snapshot was deleted after %v", seed, shortest)
			}
			if len(snapshots.all) != count || time.Since(snapshots.born[0]) > time.Duration(count)*every {
				t.Errorf("seed %d: in the end, there are %v", seed, snapshots.all)
			}
		})
	}
}

// The time of a backup is that of the MDS, whose clock may be wrong without the gateway's.
func TestAMisdatedBackupDisplacesNoDay(t *testing.T) {
	at := func(d, h int) time.Time { return time.Date(2026, 1, d, h, 0, 0, 0, time.UTC) }
	for _, wrong := range []time.Time{at(400, 0), time.Unix(60, 0)} {
		all := []time.Time{at(1, 0), at(2, 0), at(3, 0), at(4, 0), wrong, at(4, 2), at(5, 0)}
		if got := Expired(Keep{Daily: 4}, all, time.Time.UTC); len(got) != 1 || !got[0].Equal(at(1, 0)) {
			t.Errorf("with one of %v, these expire: %v", wrong, got)
		}
	}
}

package schedule

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestKeep(t *testing.T) {
	var all []time.Time // twice a day, until Wednesday the 21st
	for h := 0; h < 21*24; h += 12 {
		all = append(all, time.Date(2026, 1, 1, h, 0, 0, 0, time.UTC))
	}
	for keep, want := range map[Keep]string{
		{Last: 3}: "20.12 21.00 21.12", {Daily: 2}: "20.12 21.12", {Weekly: 9}: "04.12 11.12 18.12 21.12",
		{Last: 2, Daily: 2, Weekly: 2}: "18.12 20.12 21.00 21.12",
	} {
		var kept []string
		for _, one := range all {
			if !slices.Contains(Expired(keep, all, time.Time.UTC), one) {
				kept = append(kept, one.Format("02.15"))
			}
		}
		if got := strings.Join(kept, " "); got != want {
			t.Errorf("%+v keeps %s, want %s", keep, got, want)
		}
	}
}

// shelf has the snapshots of one volume.
type shelf struct {
	full, unlockable atomic.Bool
	made             atomic.Int32
	mu               sync.Mutex
	all              []backend.VolumeInfo
}

func (s *shelf) CreateSnapshots(_ context.Context, names []string) ([]backend.VolumeInfo, error) {
	if s.full.Load() {
		return nil, backend.ErrNoSpace
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.made.Add(1)
	s.all = append(s.all, backend.VolumeInfo{Name: names[0]})
	return nil, nil
}

func (s *shelf) Snapshots(context.Context, string) ([]backend.VolumeInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.all), nil
}

func (s *shelf) RemoveSnapshot(_ context.Context, name string) (backend.VolumeInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = slices.DeleteFunc(s.all, func(v backend.VolumeInfo) bool { return v.Name == name })
	return backend.VolumeInfo{}, nil
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestTwoGatewaysTakeEachTurnOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := must(embedded.OpenMemory(embedded.Options{RecycleKeep: 24 * time.Hour}))
		t.Cleanup(func() { store.Close() })
		ctx, meta, snapshots := t.Context(), store.Meta(), &shelf{all: []backend.VolumeInfo{{Name: "v@auto-mine"}}}
		v := must(meta.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1}))
		o := Options{Meta: meta, Snapshots: snapshots, Logger: slog.New(slog.DiscardHandler)}
		a := New(o)
		must(0, a.Set(ctx, Schedule{Volume: "v", Every: time.Hour, Keep: Keep{Last: 2}}))
		go a.Serve(ctx)
		go New(o).Serve(ctx)
		after := func(d time.Duration, made int32, newest string) {
			t.Helper()
			time.Sleep(d)
			all := must(snapshots.Snapshots(ctx, ""))
			if snapshots.made.Load() != made || len(all) != 3 || all[0].Name != "v@auto-mine" || all[2].Name != newest {
				t.Fatalf("made %d, kept %+v", snapshots.made.Load(), all)
			}
		}
		after(3*time.Hour+time.Second, 4, "v@auto-20000101-030000")
		snapshots.full.Store(true)
		after(2*time.Hour, 4, "v@auto-20000101-030000")
		if list := must(a.List(ctx)); !strings.Contains(list[0].Error, "no space") {
			t.Errorf("listed as %+v", list)
		}
		if all := a.Troubles(); len(all) != 1 || !strings.Contains(all[0].What, "snapshots of v fail") {
			t.Errorf("troubles: %+v", all)
		}
		testkit.ExpectProblem(t, testkit.ProblemsOf(a.Troubles()), problem.SnapshotsFailing, "v")
		snapshots.full.Store(false)
		after(time.Minute, 5, "v@auto-20000101-050100")
		a.Wake()
		synctest.Wait()
		if len(a.Troubles()) != 0 {
			t.Errorf("troubles: %+v", a.Troubles())
		}
		must(meta.RemoveVolume(ctx, "v"))
		after(time.Hour, 5, "v@auto-20000101-050100")
		must(meta.RecoverVolume(ctx, v.ID, "w"))
		after(time.Hour, 6, "w@auto-20000101-070000")
		must(meta.RemoveVolume(ctx, "w"))
		must(meta.PurgeVolume(ctx, v.ID))
		must(0, meta.PurgeDone(ctx, v.ID))
		after(time.Hour, 6, "w@auto-20000101-070000")
		if len(must(a.records(ctx, keyPrefix))) != 0 {
			t.Error("the schedule outlives its volume")
		}
	})
}

// vault knows when the newest backup began.
type vault struct{ last atomic.Int64 }

func (*vault) IsLocal(_ context.Context, target string) (bool, error) {
	return target == "directory", nil
}

func (v *vault) LastScheduled(ctx context.Context, _ backend.VolumeInfo, target string) (time.Time, error) {
	if target == "hangs" {
		<-ctx.Done()
	}
	return time.Unix(v.last.Load(), 0), ctx.Err()
}

func (v *vault) StartScheduled(context.Context, string, string, Keep) (string, error) {
	v.last.Store(time.Now().Unix())
	return "task", nil
}

// slowVault is busy with a backup for five minutes.
type slowVault struct{ vault }

func (v *slowVault) StartScheduled(ctx context.Context, volume, target string, keep Keep) (string, error) {
	if time.Since(time.Unix(v.last.Load(), 0)) < 5*time.Minute {
		return "", backend.ErrBusy
	}
	return v.vault.StartScheduled(ctx, volume, target, keep)
}

func TestTurnThatMeetsTheFirstBackupIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := must(embedded.OpenMemory(embedded.Options{}))
		t.Cleanup(func() { store.Close() })
		ctx := t.Context()
		must(store.Meta().CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1}))
		s := New(Options{Meta: store.Meta(), Backups: new(slowVault), Logger: slog.New(slog.DiscardHandler)})
		time.Sleep(59 * time.Minute)
		must(0, s.Set(ctx, Schedule{Volume: "v", Target: "nas", Every: time.Hour, Keep: Keep{Last: 1}}))
		go s.Serve(ctx)
		time.Sleep(90 * time.Second)
		if must(s.List(ctx))[0].Error != "" {
			t.Errorf("the schedule is %+v", must(s.List(ctx)))
		}
	})
}

func TestOldCopyOfAScheduleDisplacesNoBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := must(embedded.OpenMemory(embedded.Options{}))
		t.Cleanup(func() { store.Close() })
		ctx, meta, backups := t.Context(), store.Meta(), new(vault)
		must(meta.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1}))
		s := New(Options{Meta: meta, Backups: backups, Logger: slog.New(slog.DiscardHandler)})
		hourly := Schedule{Volume: "v", Target: "nas", Every: time.Hour, Keep: Keep{Last: 1}}
		must(0, s.Set(ctx, hourly))
		go s.Serve(ctx)
		later := func(wantBackups bool) backend.Record {
			t.Helper()
			before := backups.last.Load()
			time.Sleep(3*time.Hour + time.Second)
			if said := must(s.List(ctx))[0].Error; (backups.last.Load() > before) != wantBackups || (said == "") != wantBackups {
				t.Fatalf("want backups: %v; the last one was of %d, and is of %d: %q", wantBackups, before, backups.last.Load(), said)
			}
			return must(meta.Records(ctx, keyPrefix))[0]
		}
		old, present := later(true), later(true)
		must(meta.PutRecord(ctx, old.Key, old.Data, present.Version))
		later(false)
		must(0, s.Set(ctx, hourly))
		later(true)
	})
}

func TestTargetThatHangsDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := must(embedded.OpenMemory(embedded.Options{}))
		t.Cleanup(func() { store.Close() })
		ctx, backups := t.Context(), new(vault)
		must(store.Meta().CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1}))
		s := New(Options{Meta: store.Meta(), Backups: backups, Logger: slog.New(slog.DiscardHandler)})
		go s.Serve(ctx)
		for _, target := range []string{"hangs", "nas"} {
			must(0, s.Set(ctx, Schedule{Volume: "v", Target: target, Every: time.Hour, Keep: Keep{Last: 1}}))
			synctest.Wait()
		}
		if backups.last.Load() == 0 {
			t.Error("no backup has begun")
		}
	})
}

func TestATurnThatItsOnlyMachineMissesIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := must(embedded.OpenMemory(embedded.Options{}))
		t.Cleanup(func() { store.Close() })
		ctx, o := t.Context(), Options{Meta: store.Meta(), Backups: new(vault), Host: "n1", Logger: slog.New(slog.DiscardHandler)}
		must(store.Meta().CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1}))
		away := New(o)
		must(0, away.Set(ctx, Schedule{Volume: "v", Target: "directory", Every: time.Hour, Keep: Keep{Last: 1}}))
		o.Host = "n2"
		other := New(o)
		go other.Serve(ctx)
		time.Sleep(overdueAfter + time.Second)
		testkit.ExpectProblem(t, testkit.ProblemsOf(other.Troubles()), problem.BackupFailing, "v")
		go away.Serve(ctx)
		synctest.Wait()
		other.Wake()
		time.Sleep(5 * time.Hour)
		if len(other.Troubles()) > 0 {
			t.Errorf("with the machine back: %v", other.Troubles())
		}
	})
}

func FuzzRecord(f *testing.F) {
	f.Add([]byte(`{"format":1,"volume":1,"every":60000000000,"keep":{"last":1}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := decode(backend.Record{Key: "schedule/1/", Data: data})
		if r != nil && len(Expired(r.Keep, []time.Time{time.Now()}, time.Time.UTC)) > 0 {
			t.Errorf("%+v keeps nothing", r)
		}
	})
}

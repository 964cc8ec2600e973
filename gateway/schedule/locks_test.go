package schedule

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func (s *shelf) LockSnapshots(_ context.Context, names []string, d time.Duration) ([]backend.VolumeInfo, error) {
	if s.unlockable.Load() {
		return nil, backend.ErrNotSupported
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, v := range s.all {
		if len(names) > 0 && v.Name == names[0] {
			s.all[i].LockedUntil = time.Now().Add(d)
		} else if time.Now().After(v.LockedUntil) {
			s.all[i].LockedUntil = time.Time{}
		}
	}
	return nil, nil
}

func TestScheduleLocksItsSnapshotsAndKeepsThemThatLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := must(embedded.OpenMemory(embedded.Options{}))
		t.Cleanup(func() { store.Close() })
		ctx, snapshots := t.Context(), new(shelf)
		must(store.Meta().CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1}))
		s := New(Options{Meta: store.Meta(), Snapshots: snapshots, Backups: new(vault), Logger: slog.New(slog.DiscardHandler)})
		for _, bad := range []Schedule{
			{Lock: 240 * time.Hour, Keep: Keep{Last: 1}}, {Lock: 200 * time.Hour, Keep: Keep{Daily: 40}}, {Lock: time.Hour, Keep: Keep{Last: 1}, Target: "nas"},
		} {
			bad.Volume, bad.Every = "v", time.Hour
			if err := s.Set(ctx, bad); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("%+v: %v", bad, err)
			}
		}
		want := Schedule{Volume: "v", Every: time.Hour, Keep: Keep{Last: 1}, Lock: 210 * time.Minute}
		must(0, s.Set(ctx, want))
		var stored struct{ Format int }
		if err := json.Unmarshal(must(store.Meta().Records(ctx, keyPrefix))[0].Data, &stored); err != nil || stored.Format == format {
			t.Errorf("a gateway of 0.5.0 would take turns without the lock (%v)", err)
		}
		go s.Serve(ctx)
		time.Sleep(10*time.Hour + time.Minute)
		if all, list := must(snapshots.Snapshots(ctx, "")), must(s.List(ctx)); len(all) != 4 || list[0].Error != "" || list[0].Lock != want.Lock {
			t.Errorf("%+v has kept %+v", list, all)
		}
		snapshots.unlockable.Store(true)
		time.Sleep(90 * time.Minute)
		if list := must(s.List(ctx)); snapshots.made.Load() != 12 || !strings.Contains(list[0].Error, "not locked") {
			t.Errorf("%+v has made %d snapshots", list, snapshots.made.Load())
		}
		if err := s.Set(ctx, want); !errors.Is(err, backend.ErrNotSupported) {
			t.Errorf("a schedule whose locks would fail: %v", err)
		}
	})
}

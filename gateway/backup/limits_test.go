package backup

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func TestStatusWarnsOfTheLimitsOfBackups(t *testing.T) {
	ctx, log := t.Context(), slog.New(slog.DiscardHandler)
	b, err := embedded.Open(t.TempDir(), embedded.Options{})
	succeed(t, err)
	gw, tasks := gateway.New(b.Meta(), b.Chunks(), gateway.Options{}), task.New(b.Meta(), task.Options{Owner: "test", Logger: log})
	s, to := New(gw, b.Meta(), tasks, log), Target{Location: objects.Location{URL: t.TempDir()}}
	s.near.limit = 5
	var serving sync.WaitGroup
	serving.Go(func() { tasks.Serve(ctx) })
	t.Cleanup(func() {
		serving.Wait()
		succeed(t, gw.Close(context.Background()))
		succeed(t, b.Close())
	})
	finish := func(started task.Task, err error) {
		t.Helper()
		for err == nil && !started.State.Ended() {
			started, err = tasks.Wait(ctx, started.ID, time.Second)
		}
		succeed(t, err)
	}
	warns := func(want bool, text string) {
		t.Helper()
		if got := strings.Join(gw.Status().LimitWarnings, "\n"); strings.Contains(got, text) != want {
			t.Errorf("want a warning with %q: %t, got:\n%s", text, want, got)
		}
	}

	_, err = gw.CreateVolume(ctx, backend.VolumeSpec{Name: "pg", Size: 1 << 20})
	succeed(t, err)
	for range 4 {
		finish(s.Create(ctx, "pg", to))
	}
	warns(true, "volume pg in the backup place "+to.URL)
	finish(s.Verify(ctx, to, "", false))
	warns(true, to.URL+" has 4 of at most 5 backups")
	_, err = s.Remove(ctx, to, "pg/latest")
	succeed(t, err)
	_, _, err = s.List(ctx, to, "")
	succeed(t, err)
	warns(false, "5 backups")
}

func TestAWarningThatNothingRenewsEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var near nearLimits
		near.note(Target{}, repository.Use{Used: 8, Limit: 10})
		for week, want := range []int{1, 1, 0} {
			if got := near.warnings(); len(got) != want {
				t.Errorf("after %d weeks: %q", week, got)
			}
			time.Sleep(7 * 24 * time.Hour)
		}
	})
}

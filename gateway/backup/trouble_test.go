package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/testkit"
)

// fakePlaces are places in virtual time. The beginning of a place's name says what is wrong with it until it is cured.
type fakePlaces struct {
	*Service
	t       *testing.T
	cured   atomic.Bool
	buffers atomic.Int32 // counts the tasks that are past opening their place
}

type fakeStore struct {
	objects.Store
	*fakePlaces
	fault string
}

func (s fakeStore) call(ctx context.Context, isPut bool) error {
	for range 300 { // as long as the five attempts of a call to S3
		switch {
		case s.cured.Load(), s.fault == "well", !isPut && s.fault != "hung":
			objects.WatchedCallOf(ctx).Answered()
			return nil
		case s.fault == "refusing":
			objects.WatchedCallOf(ctx).Answered()
			return fmt.Errorf("%w: status 503", backend.ErrUnreachable)
		case s.fault == "slow":
			objects.WatchedCallOf(ctx).Sent()
		}
		if !waits.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
	}
	return backend.ErrUnreachable
}

func (s fakeStore) Put(ctx context.Context, _ string, _ []byte) error { return s.call(ctx, true) }

func (s fakeStore) Get(ctx context.Context, _ string, _, _ int64) ([]byte, error) {
	return []byte("{\"format\":1}\n"), s.call(ctx, false)
}

// open returns the store of a place after the caller that ctx names has opened its repository.
func (f *fakePlaces) open(ctx context.Context, name string) (objects.Store, error) {
	fault, _, _ := strings.Cut(name, "-")
	to, store := Target{Name: name, NoEncryption: true, Location: objects.Location{URL: "s3://bucket/" + name}}, fakeStore{fakePlaces: f, fault: fault}
	_, err := ctx.Value(callerKey{}).(caller).open(ctx, to, store, false)
	return objects.Watched(store, func(ctx context.Context) (context.Context, func()) { return f.watch.places.Begin(ctx, to.id(), name) }), err
}

func (f *fakePlaces) backUp(ctx context.Context, run *task.Run) (any, error) {
	var name string
	if err := run.Load(&name, nil); err != nil {
		return nil, err
	}
	f.watch.with(run, func(t *watchedTask) { t.volume = "pg" })
	store, err := f.open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer f.buffers.Add(-1)
	if n := f.buffers.Add(1); n > 16 {
		f.t.Errorf("%d tasks have buffers", n)
	}
	return nil, store.Put(ctx, "pack", nil)
}

func (f *fakePlaces) start(kind, place string) string {
	started, err := f.tasks.Start(f.t.Context(), task.Spec{Kind: kind, Args: place})
	succeed(f.t, err)
	return started.ID
}

func (f *fakePlaces) after(d time.Duration, id string) task.Task {
	found, err := f.tasks.Wait(f.t.Context(), id, d)
	succeed(f.t, err)
	return found
}

func (f *fakePlaces) expectNone(when string) {
	f.t.Helper()
	synctest.Wait()
	if len(f.Troubles()) > 0 {
		f.t.Fatalf("%s: %+v", when, f.Troubles())
	}
}

func withFakePlaces(t *testing.T, test func(*testing.T, *fakePlaces)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakePlaces{Service: serviceInMemory(t), t: t}
		f.tasks = task.New(f.meta, task.Options{Owner: "test"})
		f.tasks.Register("put", task.Kind{Run: f.watch.watched(f.backUp), Queue: func(place json.RawMessage) string { return string(place) }})
		f.tasks.Register("mixed", task.Kind{Run: f.watch.watched(f.backUp), MixedQueue: true, Queue: func(json.RawMessage) string { return "mixed" }})
		f.tasks.Register("placeless", task.Kind{Run: func(context.Context, *task.Run) (any, error) { return nil, nil }})
		var serving sync.WaitGroup
		serving.Go(func() { f.tasks.Serve(t.Context()) })
		t.Cleanup(serving.Wait)
		test(t, f)
	})
}

func TestAHungPlaceIsAProblemUntilItAnswersOrNobodyWaits(t *testing.T) {
	for _, end := range []string{"answer", "cancel"} {
		withFakePlaces(t, func(t *testing.T, f *fakePlaces) {
			id := f.start("put", "hung")
			time.Sleep(19 * time.Second)
			f.expectNone("after 19 s")
			time.Sleep(2 * time.Second)
			first := testkit.ExpectProblem(t, testkit.ProblemsOf(f.Troubles()), problem.BackupPlaceHung, "hung")
			if !strings.Contains(first.Do, "`curve-nbd task cancel "+id+"`") || f.after(5*time.Second, id).Trouble == "" {
				t.Errorf("the remedy is %q, and the task %+v", first.Do, f.after(0, id))
			}
			for range 1300 { // past the first failed attempt, and the pause after it
				time.Sleep(time.Second / 4)
				if len(f.Troubles()) != 1 || f.Troubles()[0].Problem != first {
					t.Fatalf("it has become %+v", f.Troubles())
				}
			}
			if end == "answer" {
				f.cured.Store(true)
			} else {
				_, err := f.tasks.Cancel(t.Context(), id)
				succeed(t, err)
			}
			time.Sleep(3 * time.Second)
			f.expectNone("after the " + end)
		})
	}
}

func TestASlowPlaceIsNoProblem(t *testing.T) {
	withFakePlaces(t, func(t *testing.T, f *fakePlaces) {
		f.start("put", "slow")
		time.Sleep(2 * time.Minute)
		f.expectNone("during a slow upload")
	})
}

func TestAPlaceStaysHungBetweenTheTurnsOfASchedule(t *testing.T) {
	withFakePlaces(t, func(t *testing.T, f *fakePlaces) {
		turn, cancel := context.WithTimeout(f.watch.forSchedule(t.Context()), 45*time.Second)
		defer cancel()
		if _, err := f.open(turn, "hung"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		testkit.ExpectProblem(t, testkit.ProblemsOf(f.Troubles()), problem.BackupPlaceHung, "hung")
		time.Sleep(time.Minute)
		f.expectNone("without a further turn")
	})
}

func TestABackupThatKeepsBeingRetriedIsAProblem(t *testing.T) {
	withFakePlaces(t, func(t *testing.T, f *fakePlaces) {
		id := f.start("put", "refusing")
		time.Sleep(19 * time.Second)
		f.expectNone("after 19 s")
		for range 100 {
			time.Sleep(2 * time.Second)
			testkit.ExpectProblem(t, testkit.ProblemsOf(f.Troubles()), problem.BackupFailing, "pg")
		}
		f.cured.Store(true)
		f.after(2*time.Minute, id)
		f.expectNone("after its end")
	})
}

func TestHungPlacesHoldUpNoOtherTask(t *testing.T) {
	for _, c := range []struct {
		kind, fault string
		places      int
		within      time.Duration
	}{{"put", "hung", 20, 3 * time.Second}, {"mixed", "hung", 4, 3 * time.Second}, {"put", "midway", 10, 65 * time.Second}} {
		withFakePlaces(t, func(t *testing.T, f *fakePlaces) {
			var waiting []string
			for i := range 2 * c.places {
				waiting = append(waiting, f.start(c.kind, fmt.Sprint(c.fault, "-", i/2)))
			}
			time.Sleep(time.Second)
			for _, id := range []string{f.start(c.kind, "well"), f.start("placeless", "")} {
				if got := f.after(c.within, id); got.State != task.Done {
					t.Errorf("%+v: %+v", c, got)
				}
			}
			f.cured.Store(true)
			for _, id := range waiting {
				if got := f.after(2*time.Minute, id); got.State != task.Done {
					t.Errorf("%+v, after the cure: %+v", c, got)
				}
			}
		})
	}
}

package task

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// node is a gateway. Its tasks count to 100, a step each second of virtual time.
type node struct {
	Meta
	*Runner
	t                    *testing.T
	stop                 func()
	cutOff               atomic.Bool
	steps, undone, looks atomic.Int32
}

func (n *node) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	if n.cutOff.Load() {
		return 0, backend.ErrUnreachable
	}
	return n.Meta.PutRecord(ctx, key, data, version)
}

func (n *node) Records(ctx context.Context, prefix string) ([]backend.Record, error) {
	n.looks.Add(1)
	return n.Meta.Records(ctx, prefix)
}

func (n *node) count(ctx context.Context, run *Run) (_ any, err error) {
	var how string
	var at int
	for err = run.Load(&how, &at); err == nil && at < 100; at++ {
		switch {
		case !waits.Sleep(ctx, time.Second):
			return nil, ctx.Err()
		case how == "fail":
			return nil, fmt.Errorf("%w: the name", backend.ErrExists)
		case how == "stuck":
			return nil, Again(errors.New("the store is away"))
		}
		if err = run.Save(ctx, at+1); err == nil {
			n.steps.Add(1)
		}
	}
	return at, err
}

func (n *node) start(spec Spec) string {
	spec.Kind = "count"
	started, err := n.Start(n.t.Context(), spec)
	if err != nil {
		n.t.Fatal(err)
	}
	return started.ID
}

func (n *node) expect(id string, after time.Duration, want State) Task {
	n.t.Helper()
	got, err := n.Wait(n.t.Context(), id, after)
	if err != nil || got.State != want {
		n.t.Fatalf("%+v, %v; want it %s", got, err, want)
	}
	return got
}

func inCluster(t *testing.T, test func(t *testing.T, join func(name string) *node)) {
	synctest.Test(t, func(t *testing.T) {
		store, err := embedded.OpenMemory(embedded.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { store.Close() })
		test(t, func(name string) *node {
			n := &node{Meta: store.Meta(), t: t}
			n.Runner = New(n, Options{Owner: name, Host: name})
			n.Register("count", Kind{Run: n.count, Undo: func(context.Context, *Run) error { n.undone.Add(1); return nil }})
			n.Register("hard to undo", Kind{Run: n.count, Undo: func(ctx context.Context, _ *Run) error {
				waits.Sleep(ctx, time.Minute)
				return errors.New("the way back is full")
			}})
			onlyAtB := func(ctx context.Context, run *Run) (any, error) {
				if name != "b" {
					return nil, run.HandOver(ctx, "b")
				}
				return nil, nil
			}
			n.Register("only at b", Kind{Urgent: true, Run: onlyAtB})
			n.Register("portable", Kind{Portable: true, Run: onlyAtB})
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { n.Serve(ctx); close(done) }()
			n.stop = func() { cancel(); <-done }
			t.Cleanup(n.stop)
			return n
		})
	})
}

func TestGatewaysShareTasksAndThenRest(t *testing.T) {
	inCluster(t, func(t *testing.T, join func(string) *node) {
		a, b := join("a"), join("b")
		var ids []string
		for range 4 {
			ids = append(ids, a.start(Spec{Args: "secret"}))
			b.Wake()
		}
		for _, id := range ids {
			a.expect(id, time.Hour, Done)
			if stored, _ := a.Record(t.Context(), keyPrefix+id); strings.Contains(string(stored.Data), "secret") {
				t.Errorf("the arguments are still there: %s", stored.Data)
			}
		}
		time.Sleep(time.Minute)
		a.looks.Store(0)
		time.Sleep(time.Minute)
		if a.steps.Load() != 200 || b.steps.Load() != 200 || a.looks.Load() != 0 {
			t.Errorf("%d and %d steps, %d looks while idle", a.steps.Load(), b.steps.Load(), a.looks.Load())
		}
	})
}

func TestUrgentTaskIsHandedToABusyGateway(t *testing.T) {
	inCluster(t, func(t *testing.T, join func(string) *node) {
		a := join("a")
		for range 2 * perQueue {
			a.start(Spec{})
		}
		synctest.Wait()
		urgent, _ := a.Start(t.Context(), Spec{Kind: "only at b"})
		if got := a.expect(urgent.ID, time.Second, Running); got.Owner != "b" {
			t.Errorf("it is at %q", got.Owner)
		}
		join("b").expect(urgent.ID, time.Second, Done)
	})
}

func TestSilentOwnerLosesItsTask(t *testing.T) {
	inCluster(t, func(t *testing.T, join func(string) *node) {
		a := join("a")
		id := a.start(Spec{})
		a.expect(id, 10*time.Second, Running)
		a.cutOff.Store(true)
		b := join("b")
		early, late := b.expect(id, 15*time.Second, Running), b.expect(id, 15*time.Second, Running)
		a.cutOff.Store(false)
		b.expect(id, time.Hour, Done)
		if steps := a.steps.Load() + b.steps.Load(); early.Owner != "a" || late.Owner != "b" || steps != 100 || a.undone.Load() != 0 {
			t.Errorf("owners %s and %s, %d steps, undone %d times", early.Owner, late.Owner, steps, a.undone.Load())
		}
	})
}

func TestLocalTaskWaitsForItsMachine(t *testing.T) {
	inCluster(t, func(t *testing.T, join func(string) *node) {
		a := join("a")
		local, other := a.start(Spec{Local: true}), a.start(Spec{})
		a.expect(local, 10*time.Second, Running)
		a.stop()
		b := join("b")
		b.expect(other, 95*time.Second, Done)
		b.expect(local, 0, Waiting)
		join("a").expect(local, 95*time.Second, Done)
	})
}

func TestLocalTaskIsHandedToAnotherMachineOnlyIfItIsPortable(t *testing.T) {
	inCluster(t, func(t *testing.T, join func(string) *node) {
		a, b := join("a"), join("b")
		portable, _ := a.Start(t.Context(), Spec{Kind: "portable", Local: true})
		bound, _ := a.Start(t.Context(), Spec{Kind: "only at b", Local: true})
		synctest.Wait()
		b.Wake()
		b.expect(portable.ID, time.Second, Done)
		b.expect(bound.ID, time.Minute, Running)
	})
}

func TestTroubleFailureAndCancel(t *testing.T) {
	inCluster(t, func(t *testing.T, join func(string) *node) {
		a := join("a")
		stuck, _ := a.start(Spec{Args: "stuck", Resource: "v"}), a.start(Spec{Args: "stuck"})
		if failed := a.expect(a.start(Spec{Args: "fail"}), time.Minute, Failed); !errors.Is(ErrorOf(failed.Error, failed.Cause), backend.ErrExists) {
			t.Errorf("failed as %+v", failed)
		}
		if _, err := a.Start(t.Context(), Spec{Resource: "v"}); !errors.Is(err, backend.ErrBusy) {
			t.Errorf("a second task for the resource: %v", err)
		}
		if got := a.expect(stuck, time.Minute, Running); got.Trouble != "the store is away" {
			t.Errorf("stuck as %+v", got)
		}
		if _, err := join("b").Cancel(t.Context(), stuck); err != nil {
			t.Fatal(err)
		}
		a.expect(stuck, 5*time.Second, Cancelled)
		if a.undone.Load() != 2 {
			t.Errorf("%d tasks were undone", a.undone.Load())
		}
	})
}

func TestTaskShowsThatItUndoesItsWorkAndWhatStays(t *testing.T) {
	inCluster(t, func(t *testing.T, join func(string) *node) {
		a := join("a")
		for how, end := range map[string]State{"fail": Failed, "stuck": Cancelled} {
			started, err := a.Start(t.Context(), Spec{Kind: "hard to undo", Args: how})
			if err != nil || started.Stopping() {
				t.Fatalf("started as %+v, %v", started, err)
			}
			a.expect(started.ID, 5*time.Second, Running)
			if end == Cancelled {
				if _, err := a.Cancel(t.Context(), started.ID); err != nil {
					t.Fatal(err)
				}
			}
			if got := a.expect(started.ID, 10*time.Second, Running); !got.Stopping() {
				t.Errorf("during its Undo, it is %+v", got)
			}
			if got := a.expect(started.ID, time.Hour, end); got.Stopping() || !strings.Contains(got.Trouble, "the way back is full") {
				t.Errorf("after its Undo, it is %+v", got)
			}
		}
	})
}

func FuzzRecord(f *testing.F) {
	f.Add([]byte(`{"format":1,"id":"a","state":"running","args":{}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if rec, err := decode(backend.Record{Key: "task/a", Data: data}); err == nil && rec.ID != "a" {
			t.Errorf("took %+v", rec)
		}
	})
}

func TestLongQueueHidesNoOther(t *testing.T) {
	x := newIndex(func(*record) bool { return true }, nil)
	for i, queue := range strings.Split("aaaaba", "") {
		x.add(&record{Task: Task{ID: fmt.Sprint(i), State: Waiting}, queue: queue})
	}
	if next := x.unfinished(2); len(next) != 3 || next[1].ID != "1" || next[2].ID != "4" {
		t.Errorf("%d tasks are next, and the last is %+v", len(next), next[len(next)-1])
	}
}

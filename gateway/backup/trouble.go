package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// scheduleLinger is how long a hung backup place is still reported after a schedule's call to it has ended. It is
// longer than the minute after which the schedule tries again.
const scheduleLinger = 90 * time.Second

// watch tracks which backup places hang, and which tasks wait for them or keep failing. Its zero value is ready for
// use.
//
// A gateway has few slots for tasks, and tasks that wait for one hung backup place must not take them all. What happens
// depends on when the backup place falls silent:
//
//   - Before its first answer to an attempt, the task has no buffers yet. It frees its slot after half a second, and
//     takes one again when the answer comes (task.Run.Idle).
//   - During the work, the task frees its slot once the hang is detected. It keeps its buffers and its call, because
//     the server may only be slow (task.Run.Stalled).
//   - If too many tasks already wait in that way, the attempt ends, which frees its buffers, and is retried.
type watch struct {
	places objects.SilenceWatch
	// failing has the attempts that have failed without progress between them.
	failing onset.Board[*task.Run, error]

	mu    sync.Mutex // guards tasks, and the fields of each
	tasks map[*task.Run]*watchedTask
}

// watchedTask is a task from its first attempt on this gateway until it ends, is cancelled or goes to another.
type watchedTask struct {
	// place is zero until the task has named one. release ends its hold on it.
	place   objects.PlaceID
	name    string
	release func()
	// volume is what the task backs up, "" for other kinds of tasks.
	volume string
}

// caller is the context value that identifies who calls a backup place. run is nil for a command or a schedule.
type caller struct {
	watch *watch
	run   *task.Run
	// scheduled says that the caller is a schedule, which soon repeats a turn that has failed.
	scheduled bool
}

type callerKey struct{}

// forSchedule returns a context that names a schedule as the caller.
func (w *watch) forSchedule(ctx context.Context) context.Context {
	return context.WithValue(ctx, callerKey{}, caller{watch: w, scheduled: true})
}

// open opens the repository in the store of a backup place, and watches all calls to it. A task does not keep its slot
// while it waits for the first answer.
func (c caller) open(ctx context.Context, t Target, store objects.Store, create bool) (repo *repository.Repository, err error) {
	places := &c.watch.places
	store = objects.Watched(store, func(ctx context.Context) (context.Context, func()) {
		ctx, end := places.Begin(ctx, t.id(), t.Name)
		return ctx, func() {
			if c.scheduled && places.Hangs(t.id()) {
				time.AfterFunc(scheduleLinger, places.Hold(t.id(), t.Name))
			}
			end()
		}
	})
	if c.run == nil {
		return t.openIn(ctx, store, create)
	}
	c.watch.uses(c.run, t)
	err = c.run.Idle(ctx, func() (err error) {
		repo, err = t.openIn(ctx, store, create)
		return err
	})
	return repo, err
}

func (t Target) id() objects.PlaceID { return objects.PlaceID{Endpoint: t.Endpoint, URL: t.URL} }

// watched wraps work so that it frees its slot while its backup place hangs. It also notes the failures of its
// attempts.
func (w *watch) watched(do work) work {
	return func(ctx context.Context, run *task.Run) (any, error) {
		w.add(ctx, run)
		attempt, abort := context.WithCancelCause(context.WithValue(ctx, callerKey{}, caller{watch: w, run: run}))
		var watching sync.WaitGroup
		watching.Go(func() {
			for waits.Sleep(attempt, time.Second) {
				if reason := w.stall(run); !run.Stalled(reason) {
					abort(reason)
				}
			}
		})
		result, err := do(attempt, run)
		if err != nil && attempt.Err() != nil && ctx.Err() == nil {
			err = context.Cause(attempt)
		}
		abort(nil)
		watching.Wait()
		if errors.Is(err, backend.ErrUnreachable) {
			w.failed(run, err)
		}
		return result, err
	}
}

// add watches a task until ctx ends. All attempts of a run have the same ctx.
func (w *watch) add(ctx context.Context, run *task.Run) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tasks[run] != nil {
		return
	}
	if w.tasks == nil {
		w.tasks = map[*task.Run]*watchedTask{}
	}
	t := &watchedTask{release: func() {}}
	w.tasks[run] = t
	context.AfterFunc(ctx, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		t.release()
		delete(w.tasks, run)
		w.failing.OK(run)
	})
}

// with calls use for a task under the lock, unless the task has ended.
func (w *watch) with(run *task.Run, use func(*watchedTask)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if t := w.tasks[run]; t != nil {
		use(t)
	}
}

// uses notes the backup place of a task, so that a hang is remembered in the pauses between its attempts.
func (w *watch) uses(run *task.Run, place Target) {
	w.with(run, func(t *watchedTask) {
		defer t.release()
		t.place, t.name, t.release = place.id(), cmp.Or(place.Name, place.URL), w.places.Hold(place.id(), place.Name)
	})
}

// stall returns an ErrUnreachable if the backup place of a task hangs, and otherwise nil.
func (w *watch) stall(run *task.Run) (reason error) {
	w.with(run, func(t *watchedTask) {
		if w.places.Hangs(t.place) {
			w.failing.OK(run) // The hang explains its failures.
			reason = fmt.Errorf("%w: the backup place %s does not answer", backend.ErrUnreachable, t.name)
		}
	})
	return reason
}

// failed notes an attempt that will be repeated.
func (w *watch) failed(run *task.Run, err error) {
	if w.stall(run) != nil {
		return
	}
	w.with(run, func(*watchedTask) {
		if !run.Retrying() {
			w.failing.OK(run)
		}
		w.failing.Fail(problem.BackupFailing, run, err)
	})
}

// Troubles lists the backup places that hang while this gateway waits for them, its backups that keep failing for other
// reasons, and what WatchDamage has found. It does no IO.
func (s *Service) Troubles() (all []backend.Trouble) {
	if damage := s.damage.Load(); damage != nil {
		all = slices.Clone(*damage)
	}
	w := &s.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	waiting := map[objects.PlaceID][]string{}
	for run, t := range w.tasks {
		waiting[t.place] = append(waiting[t.place], run.ID())
		if f, lasts := w.failing.Get(run); lasts && f.Count > 1 && t.volume != "" && run.Retrying() && !w.places.Hangs(t.place) {
			p := problem.New(problem.BackupFailing, problem.Volume.Named(t.volume), "the backup of %s to %s keeps failing: %v", t.volume, t.name, f.Cause)
			do := fmt.Sprintf("remove that cause, and the backup goes on by itself; or give it up with `curve-nbd task cancel %s`", run.ID())
			all = append(all, backend.TroubleOf(p.Explained("the volume is served, but gets no new backup there", do), f.Since))
		}
	}
	for _, place := range w.places.Hung() {
		all = append(all, hungTrouble(place, waiting[place.PlaceID]))
	}
	slices.SortFunc(all, func(a, b backend.Trouble) int { return strings.Compare(a.What, b.What) })
	return all
}

// hungTrouble describes a hung backup place, for which the tasks with these IDs wait.
func hungTrouble(place objects.HungPlace, tasks []string) backend.Trouble {
	name := cmp.Or(place.Target, place.URL) // objects.Open refuses a URL or an endpoint with credentials.
	do := "check the server " + cmp.Or(place.Endpoint, "of Amazon S3") + " and the network to it"
	if strings.HasPrefix(place.URL, "/") {
		do = "check the mount of " + place.URL
	}
	if len(tasks) > 0 {
		do += fmt.Sprintf("; tasks go on by themselves when it answers, `curve-nbd task list` shows them, and `curve-nbd task cancel %s` gives one up", slices.Min(tasks))
	}
	p := problem.New(problem.BackupPlaceHung, problem.BackupPlace.Named(name), "the backup place %s does not answer", name)
	return backend.TroubleOf(p.Explained("backups to it and restores from it wait", do), place.Since)
}

package task

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// waitPoll is how often Wait looks at a task, which another gateway may have.
const waitPoll = 250 * time.Millisecond

// Start records a task. It runs as soon as a gateway has room for it. It returns ErrExists if the ID is taken, and
// ErrBusy if another task has the Resource.
func (r *Runner) Start(ctx context.Context, spec Spec) (Task, error) {
	if err := r.CheckFree(ctx, spec.Resource); err != nil {
		return Task{}, err
	}
	args, err := json.Marshal(spec.Args)
	if err != nil {
		return Task{}, err
	}
	rec := &record{Format: format, Args: args, Task: Task{
		ID: cmp.Or(spec.ID, fmt.Sprintf("%08x", rand.Uint32())), Kind: spec.Kind, Subject: spec.Subject, Volume: spec.Volume, Resource: spec.Resource, Needs: spec.Needs,
		State: Waiting, Created: time.Now(), Tenant: backend.CallingTenant(ctx),
	}}
	rec.Host = r.opts.Group
	if spec.Local {
		rec.Host = r.opts.Host
	}
	if err = r.put(ctx, rec); errors.Is(err, backend.ErrConflict) {
		err = fmt.Errorf("%w: task %s", backend.ErrExists, rec.ID)
	}
	r.Wake()
	return rec.Task, err
}

// CheckFree returns the error with which Start would refuse a task with that Resource, or nil.
func (r *Runner) CheckFree(ctx context.Context, resource string) error {
	if r.opts.ReadOnly {
		return fmt.Errorf("this gateway is %w, and runs no tasks", backend.ErrReadOnly)
	}
	if err := r.follower.Refresh(ctx); err != nil {
		return err
	}
	for _, t := range r.index.using(resource) {
		if !t.State.Ended() {
			return fmt.Errorf("%w: %s %s is under way: see `task wait %s`, or `task cancel %[4]s`", backend.ErrBusy, t.Kind, t.Subject, t.ID)
		}
	}
	return nil
}

// List returns the tasks of all gateways, oldest first. It has those that ended within KeepEnded.
func (r *Runner) List(ctx context.Context) ([]Task, error) { return r.list(ctx, r.index.all) }

// ListWorkingOn is List for the tasks whose Resource begins with a prefix, by Resource.
func (r *Runner) ListWorkingOn(ctx context.Context, prefix string) ([]Task, error) {
	return r.list(ctx, func() []*record { return r.index.workingOn(prefix) })
}

// list brings the index up to date, and describes the tasks that choose takes from it.
func (r *Runner) list(ctx context.Context, choose func() []*record) ([]Task, error) {
	if err := r.follower.Refresh(ctx); err != nil {
		return nil, err
	}
	chosen := choose()
	tasks := make([]Task, len(chosen))
	for i, rec := range chosen {
		tasks[i], _ = r.current(rec)
	}
	return tasks, nil
}

// IsVisible reports whether the caller of ctx may know of the task. A tenant sees only those that it has started.
func (t Task) IsVisible(ctx context.Context) bool {
	tenant := backend.CallingTenant(ctx)
	return tenant == "" || tenant == t.Tenant
}

// Troubled is List for the tasks that have failed, or have ended with a warning.
func (r *Runner) Troubled(ctx context.Context) ([]Task, error) {
	tasks, err := r.list(ctx, r.index.mayFail)
	return slices.DeleteFunc(tasks, func(t Task) bool { return !t.State.Ended() }), err
}

// Errors says, by id, why tasks have failed or are tried again.
func (r *Runner) Errors(ctx context.Context) (map[string]string, error) {
	tasks, err := r.list(ctx, r.index.mayFail)
	errorOf := map[string]string{}
	for _, t := range tasks {
		errorOf[t.ID] = cmp.Or(t.Error, t.Trouble)
	}
	return errorOf, err
}

// Wait returns a task when it has ended, or as it is after timeout. An unknown id is ErrNotFound.
func (r *Runner) Wait(ctx context.Context, id string, timeout time.Duration) (Task, error) {
	for late := time.Now().Add(timeout); ; {
		rec, err := r.get(ctx, id)
		if err != nil {
			return Task{}, err
		}
		t, left := r.current(rec)
		if t.State.Ended() || !time.Now().Before(late) {
			return t, nil
		}
		if !waits.Nap(ctx, min(waitPoll, time.Until(late)), left) {
			return t, ctx.Err()
		}
	}
}

// Cancel asks a task to stop, and to remove what it has made. One that is nearly done may still succeed. It returns
// ErrNotFound for an unknown id, and ErrInvalid if the task has already succeeded or failed.
func (r *Runner) Cancel(ctx context.Context, id string) (Task, error) {
	rec, err := r.edit(ctx, id, func(rec *record) error {
		if rec.State.Ended() && rec.State != Cancelled {
			return fmt.Errorf("%w: the task has ended already: %s", backend.ErrInvalid, rec.State)
		}
		rec.Cancel = true
		return nil
	})
	if err != nil {
		return Task{}, err
	}
	r.Wake()
	return rec.Task, nil
}

// current returns the task of a record, with the progress that is not stored yet. left is closed when the next run on
// this gateway ends.
func (r *Runner) current(rec *record) (t Task, left <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t = rec.Task
	if run := r.running[t.ID]; run != nil && run.claimed.Claim == rec.Claim && !t.State.Ended() {
		run.describe(&t)
	}
	return t, r.left.Wait()
}

func (r *Runner) get(ctx context.Context, id string) (*record, error) {
	stored, err := r.meta.Record(ctx, keyPrefix+id)
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return nil, err
	}
	return decodeExisting(ctx, id, stored)
}

func decodeExisting(ctx context.Context, id string, stored backend.Record) (*record, error) {
	if stored.Version != 0 {
		if rec, err := decode(stored); err != nil || rec.IsVisible(ctx) {
			return rec, err
		}
	}
	return nil, fmt.Errorf("%w: no task %q: `task list` shows them", backend.ErrNotFound, id)
}

func (r *Runner) put(ctx context.Context, rec *record) error {
	data, err := json.Marshal(rec)
	if err == nil {
		rec.version, err = r.meta.PutRecord(ctx, keyPrefix+rec.ID, data, rec.version)
	}
	return err
}

// edit changes a record with fn, which may be called more than once.
func (r *Runner) edit(ctx context.Context, id string, fn func(*record) error) (rec *record, err error) {
	version, err := records.Update(ctx, r.meta, keyPrefix+id, func(stored backend.Record) (_ []byte, err error) {
		if rec, err = decodeExisting(ctx, id, stored); err == nil {
			err = fn(rec)
		}
		if err != nil {
			return nil, err
		}
		return json.Marshal(rec)
	})
	if err == nil {
		rec.version = version
	}
	return rec, err
}

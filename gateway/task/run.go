package task

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// handBackTimeout bounds how long a gateway that stops waits for the MDS.
const handBackTimeout = time.Second

var errLost = errors.New("another gateway has taken the task over")

// Run is a task that this gateway has claimed. Methods may be called concurrently.
type Run struct {
	runner  *Runner
	claimed *record // never changes
	log     *slog.Logger
	// cancel stops the work, after which Undo runs. lose also stops Undo; it is called when this gateway no longer owns
	// the task.
	cancel, lose context.CancelFunc
	slot         slotState // guarded by the runner's slots

	mu               sync.Mutex // guards the fields below
	checkpoint       json.RawMessage
	position, total  int64
	trouble, warning string
	troubleAt        int64  // the furthest position at which an attempt has failed
	stall            string // why the present attempt stands still
}

// ID is that of the task.
func (r *Run) ID() string { return r.claimed.ID }

// Load decodes Spec.Args and, if there is one, the last checkpoint. checkpoint may be nil.
func (r *Run) Load(args, checkpoint any) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := json.Unmarshal(r.claimed.Args, args); err != nil || checkpoint == nil || r.checkpoint == nil {
		return err
	}
	return json.Unmarshal(r.checkpoint, checkpoint)
}

// Save stores a checkpoint, durably. It fails if another gateway has the task now.
func (r *Run) Save(ctx context.Context, checkpoint any) error {
	data, err := json.Marshal(checkpoint)
	if err != nil {
		return err
	}
	if err := r.update(ctx, func(rec *record) { rec.Checkpoint = data }); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checkpoint = data
	return nil
}

// HandOver gives the task to the gateway of that name, and ends the context of this run. If that gateway does not take
// it, any other does after OwnerTimeout.
func (r *Run) HandOver(ctx context.Context, owner string) error {
	err := r.update(ctx, func(rec *record) {
		rec.Owner, rec.Claim, rec.Trouble = owner, "", fmt.Sprintf("waits for %q, which has the volume; if that one stays silent, another gateway takes over", owner)
	})
	if err == nil {
		r.lose()
	}
	return err
}

// Progress reports how many bytes are done, for display. It does no IO.
func (r *Run) Progress(position, total int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.position, r.total = position, total
	if position > r.troubleAt {
		r.trouble = ""
	}
}

// Working is like Progress, for work whose position may stay the same for a long time without any fault. It always
// clears the trouble of an earlier attempt.
func (r *Run) Working(position, total int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.position, r.total, r.trouble = position, total, ""
}

// Retrying reports whether an attempt has failed, and the task has made no progress since.
func (r *Run) Retrying() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.trouble != ""
}

// Warn leaves a Trouble in a task that succeeds.
func (r *Run) Warn(err error) {
	r.log.Warn("task is done, with a warning", "error", err)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.warning = textOf(err)
}

func (r *Run) describe(t *Task) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t.Position, t.Total, t.Trouble = r.position, r.total, cmp.Or(r.stall, r.trouble)
}

func (r *Run) noteTrouble(err error) {
	r.log.Warn("task will be tried again", "error", err)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trouble, r.troubleAt = textOf(err), max(r.troubleAt, r.position)
}

// update changes the record, if the claim still holds.
func (r *Run) update(ctx context.Context, change func(*record)) error {
	_, err := r.runner.edit(ctx, r.ID(), func(rec *record) error {
		if rec.Claim != r.claimed.Claim {
			return errLost
		}
		r.describe(&rec.Task)
		change(rec)
		return nil
	})
	if errors.Is(err, errLost) || errors.Is(err, backend.ErrNotFound) {
		r.lose()
		return errLost
	}
	return err
}

func (r *Run) renew(ctx context.Context) {
	for waits.Sleep(ctx, OwnerTimeout/5) {
		_ = r.update(ctx, func(*record) {}) // the next one may succeed
	}
}

// execute runs the task to its end, and stores the outcome. owned ends when this gateway loses the task or stops.
// wanted also ends when the task is cancelled.
func (r *Run) execute(owned, wanted context.Context) {
	r.log.Info("task running", "position", r.claimed.Position)
	end := r.outcome(owned, wanted)
	finish := func(rec *record) {
		rec.State, rec.Result, rec.Error, rec.Cause, rec.Ended = end.State, end.Result, end.Error, end.Cause, time.Now()
		rec.Claim, rec.Args, rec.Checkpoint, rec.Trouble = "", nil, nil, end.Trouble
		if end.State == Done {
			rec.Position, rec.Trouble = rec.Total, r.warning // the work has returned
		}
	}
	for owned.Err() == nil {
		err := r.update(owned, finish)
		if err == nil {
			r.log.Info("task ended", "state", end.State)
			if r.runner.ended != nil {
				ctx, cancel := timing.Within(context.WithoutCancel(owned), r.runner.meta, handBackTimeout)
				r.runner.ended(ctx, end)
				cancel()
			}
			return
		}
		r.noteTrouble(err)
		waits.Sleep(owned, OwnerTimeout/10)
	}
	r.log.Info("task left to the next gateway")
	ctx, cancel := timing.Within(context.WithoutCancel(owned), r.runner.meta, handBackTimeout)
	defer cancel()
	_ = r.update(ctx, func(rec *record) { rec.State, rec.Claim = Waiting, "" }) // if this fails, others wait for OwnerTimeout
}

// outcome does the work, or undoes it. What it returns counts only while owned has not ended.
func (r *Run) outcome(owned, wanted context.Context) Task {
	kind, end := r.runner.kinds[r.claimed.Kind], r.claimed.Task
	end.Trouble = ""
	if !r.claimed.Stopping() {
		err := r.retry(wanted, func() (err error) {
			end.Result, err = r.work(wanted, kind)
			return err
		})
		if err == nil {
			end.State = Done
			return end
		}
		if wanted.Err() == nil {
			r.log.Error("task failed", "error", err)
			end.Error, end.Cause = textOf(err), causeOf(err)
		}
	}
	end.State = Cancelled
	if end.Error != "" {
		end.State = Failed
	}
	if owned.Err() != nil || kind.Undo == nil {
		return end
	}
	err := r.retry(owned, func() error {
		// Store the error first, so that no gateway resumes work that is half undone. On a full disk, Undo runs even if
		// that fails, because it frees space.
		err := r.update(owned, func(rec *record) { rec.Error, rec.Cause = end.Error, end.Cause })
		if err != nil && !errors.Is(err, backend.ErrNoSpace) {
			return err
		}
		return kind.Undo(owned, r)
	})
	if err != nil && owned.Err() == nil {
		r.log.Warn("task could not remove all that it has made", "error", err)
		end.Trouble = textOf(fmt.Errorf("its work is not fully undone: %w", err))
	}
	return end
}

// work makes one attempt. It holds a slot only during that attempt, so that a failing task does not block the others.
func (r *Run) work(ctx context.Context, kind Kind) (json.RawMessage, error) {
	if !kind.Urgent {
		if err := r.runner.slots.await(ctx, &r.slot); err != nil {
			return nil, err
		}
	}
	defer r.runner.Wake()
	defer r.Stalled(nil)
	defer r.runner.slots.free(&r.slot, false)
	result, err := kind.Run(ctx, r)
	if err != nil || result == nil {
		return nil, err
	}
	return json.Marshal(result)
}

func (r *Run) retry(ctx context.Context, attempt func() error) error {
	silence := OwnerTimeout
	longest := cmp.Or(r.runner.kinds[r.claimed.Kind].MaxPause, 3*silence)
	backoff := timing.Backoff{First: silence / 40, Last: longest}
	for n := 0; ; n++ {
		err := attempt()
		if !errors.Is(err, backend.ErrUnreachable) || ctx.Err() != nil {
			return err
		}
		r.noteTrouble(err)
		if !waits.Sleep(ctx, backoff.At(n)) {
			return err
		}
	}
}

package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
)

// restartPoll is how often a command looks for a gateway that has gone away.
const restartPoll = 200 * time.Millisecond

// TaskCall is a call that answers with a task.
type TaskCall func(context.Context, *control.Client) (*controlpb.Task, error)

// CancelTask is the call that cancels a task.
func CancelTask(id string) TaskCall {
	return func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
		return gw.Tasks().CancelTask(deadline, &controlpb.TaskRequest{Id: id})
	}
}

// LookAtTask asks for the state of a task.
func LookAtTask(id string) TaskCall {
	return func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
		return gw.Tasks().WaitTask(deadline, &controlpb.TaskRequest{Id: id})
	}
}

// TaskError returns why a task has failed or was cancelled, and otherwise nil.
func TaskError(t *controlpb.Task) error {
	var err error
	switch task.State(t.State) {
	case task.Failed:
		err = task.ErrorOf(t.Error, t.Cause)
	case task.Cancelled:
		err = fmt.Errorf("task %s was cancelled", t.Id)
	}
	if err != nil && t.Trouble != "" {
		return fmt.Errorf("%w; %s", err, t.Trouble)
	}
	return err
}

// FollowTask returns a task when it has ended. It waits up to g.Timeout for a gateway that restarts. If ctx ends
// first, the task goes on.
func FollowTask(ctx context.Context, g Gateway, t *controlpb.Task) (*controlpb.Task, error) {
	bar := g.begin(t.Kind, t.TotalBytes)
	for heard, told := time.Now(), ""; !task.State(t.State).Ended(); {
		now, err := Call(ctx, g, LookAtTask(t.Id))
		switch {
		case err == nil:
			t, heard = now, time.Now()
			bar.Set(t.PositionBytes, t.TotalBytes)
		case ctx.Err() == nil && time.Since(heard) < g.Timeout && (isUnreachable(err) || errors.Is(err, context.Canceled)):
			time.Sleep(restartPoll)
		default:
			bar.Finish(err)
			return nil, fmt.Errorf("%w; the task goes on: see `curve-nbd task wait %s`, or `curve-nbd task cancel %[2]s`", orCause(ctx, err), t.Id)
		}
		if t.Trouble != "" && t.Trouble != told {
			told = t.Trouble
			switch state := task.State(t.State); {
			case state == task.Done:
				bar.Say("warning: " + told)
			case !state.Ended():
				bar.Say("trying again: " + told)
			}
		}
	}
	bar.Finish(TaskError(t))
	return t, nil
}

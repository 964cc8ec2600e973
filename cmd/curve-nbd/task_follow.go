package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
)

// restartPoll is how often a command looks for a gateway that has gone away.
const restartPoll = 200 * time.Millisecond

// taskFlags are those of every command that starts a task.
func taskFlags() []cli.Flag {
	return append([]cli.Flag{
		&cli.BoolFlag{Name: "detach", Usage: "show the task and return at once; see curve-nbd task"},
		outputFlag(),
	}, clientFlags()...)
}

// taskCall is a call that answers with a task.
type taskCall func(context.Context, *control.Client) (*controlpb.Task, error)

func lookAtTask(id string) taskCall {
	return func(deadline context.Context, gw *control.Client) (*controlpb.Task, error) {
		return gw.Tasks().WaitTask(deadline, &controlpb.TaskRequest{Id: id})
	}
}

func (g gatewayAt) task(ctx context.Context, call taskCall) (t *controlpb.Task, err error) {
	err = g.ask(ctx, func(deadline context.Context, gw *control.Client) error {
		t, err = call(deadline, gw)
		return err
	})
	return t, err
}

// runTask starts a task and waits for it. It decodes the task's result into the pointer outcome, and
// shows it. With --detach, or if outcome is nil, it shows the task.
func runTask(ctx *cli.Context, outcome render.Result, start taskCall) error {
	t, err := followTask(ctx, start)
	if err == nil {
		err = taskError(t)
	}
	if err != nil {
		return err
	}
	if ctx.Bool("detach") {
		return show(ctx, taskView(api.TaskOf(t)))
	}
	if outcome == nil {
		outcome = taskView(api.TaskOf(t))
	} else if err := json.Unmarshal(t.ResultJson, outcome); err != nil {
		return fmt.Errorf("task %s is done, but its result is of another version: %w", t.Id, err)
	}
	return cmp.Or(show(ctx, outcome), skippedError(t))
}

func taskError(t *controlpb.Task) error {
	switch task.State(t.State) {
	case task.Failed:
		return task.ErrorOf(t.Error, t.Cause)
	case task.Cancelled:
		return fmt.Errorf("task %s was cancelled", t.Id)
	}
	return nil
}

// followTask returns the task of a call when it has ended, or at once with --detach. It waits for a gateway
// that restarts, for --control-timeout.
func followTask(ctx *cli.Context, first taskCall) (*controlpb.Task, error) {
	wanted, stop := untilSignal(ctx)
	defer stop()
	g := gatewayOf(ctx, "control")
	t, err := g.task(ctx.Context, first) // not interrupted: the user has to learn of the task
	if err != nil || ctx.Bool("detach") {
		return t, err
	}
	bar := render.StartProgress(ctx.App.ErrWriter, t.Kind, t.TotalBytes)
	for heard, told := time.Now(), ""; !task.State(t.State).Ended(); {
		now, err := g.task(wanted, lookAtTask(t.Id))
		switch {
		case err == nil:
			t, heard = now, time.Now()
			bar.Set(t.PositionBytes, t.TotalBytes)
		case wanted.Err() == nil && time.Since(heard) < g.timeout && (exitCode(err) == exitUnreachable || errors.Is(err, context.Canceled)):
			time.Sleep(restartPoll)
		default:
			bar.Finish(err)
			return nil, fmt.Errorf("%w; the task goes on: see `curve-nbd task wait %s`, or `curve-nbd task cancel %[2]s`", orSignal(wanted, err), t.Id)
		}
		if t.Trouble != "" && t.Trouble != told {
			told = t.Trouble
			bar.Say("trying again: " + told)
		}
	}
	bar.Finish(taskError(t))
	return t, nil
}

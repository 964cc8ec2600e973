package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func taskCommand() *cli.Command {
	return &cli.Command{
		Name:  "task",
		Usage: "watch and cancel long work, such as backups",
		Description: `Long work runs in a gateway, as a task. It goes on after Ctrl-C, and after a restart
of the gateway. On a cluster, another gateway takes it over after 20 seconds.

   curve-nbd task list
   curve-nbd task wait 5f3a9c01`,
		Subcommands: []*cli.Command{{
			Name:    "list",
			Aliases: []string{"ls"},
			Usage:   "list tasks, oldest first",
			Description: `Lists the tasks of all gateways, with the last 100 that have ended. A running task
with an error is being tried again. One that is stopping was cancelled or has failed,
and is undoing its work.

   curve-nbd task list -o json`,
			Flags:  resultFlags(),
			Action: atGateway(listTasks),
		}, {
			Name:      "wait",
			Usage:     "wait until a task has ended",
			ArgsUsage: "ID",
			Description: `Shows the progress on a terminal. The exit code is 0 only if the task has succeeded.

   curve-nbd task wait 5f3a9c01`,
			Flags:        resultFlags(),
			BashComplete: completeTasks,
			Action:       waitForTask,
		}, {
			Name:      "cancel",
			Usage:     "stop a task, and remove what it has made",
			ArgsUsage: "ID",
			Description: `Waits until the task has stopped. Fails if the task was done first.

   curve-nbd task cancel 5f3a9c01`,
			Flags:        resultFlags(),
			BashComplete: completeTasks,
			Action:       cancelTask,
		}},
	}
}

func listTasks(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
	list, err := gw.Tasks().ListTasks(deadline, &controlpb.ListTasksRequest{})
	return showOrFail(ctx, taskList(api.TasksOf(list)), err)
}

func waitForTask(ctx *cli.Context) error {
	return runTask(ctx, nil, admin.LookAtTask(ctx.Args().First()))
}

func cancelTask(ctx *cli.Context) error {
	t, err := followTask(ctx, callOf(ctx, admin.CancelTask(ctx.Args().First())))
	if err != nil {
		return err
	}
	if task.State(t.State) == task.Done {
		return errors.New("too late: the task is done")
	}
	return show(ctx, taskView(api.TaskOf(t)))
}

// completeTasks offers the tasks that have not ended.
func completeTasks(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (ids []string) {
		list, _ := gw.Tasks().ListTasks(deadline, &controlpb.ListTasksRequest{})
		for _, t := range list.GetTasks() {
			if !task.State(t.State).Ended() {
				ids = append(ids, t.Id)
			}
		}
		return ids
	})
}

type taskView api.Task

func (v taskView) Table(t table.Writer) { taskList{api.Task(v)}.Table(t) }

type taskList []api.Task

func (list taskList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Task", "Work", "State", "Gateway", "Created", "Error"})
	for _, one := range list {
		state := one.State
		if one.Stopping {
			state = "stopping"
		}
		if !task.State(one.State).Ended() && one.TotalBytes > 0 {
			state += fmt.Sprintf(" %.0f%%", 100*float64(one.PositionBytes)/float64(one.TotalBytes))
		}
		if task.State(one.State) == task.Done && one.Error != "" {
			one.Error = "warning: " + one.Error
		}
		t.AppendRow(table.Row{one.ID, one.Kind + " " + one.Subject, state, one.Owner, one.CreatedAt, one.Error})
	}
}

// taskFlags are those of a command that starts a task, behind its own.
func taskFlags(own ...cli.Flag) []cli.Flag {
	return append(own, resultFlags(&cli.BoolFlag{Name: "detach", Usage: "show the task and return at once; see curve-nbd task"})...)
}

// runTask starts a task and waits for it. It decodes the task's result into the pointer outcome, and
// shows it. With --detach, or if outcome is nil, it shows the task.
func runTask(ctx *cli.Context, outcome render.Result, start admin.TaskCall) error {
	return showTask(ctx, outcome, callOf(ctx, start))
}

// callOf returns a function that makes a call at the gateway. No signal interrupts it, as the user has to learn of the task.
func callOf(ctx *cli.Context, call admin.TaskCall) func() (*controlpb.Task, error) {
	return func() (*controlpb.Task, error) { return admin.Call(ctx.Context, gatewayOf(ctx, "control"), call) }
}

// showTask is runTask for a task that takes more than one call to start.
func showTask(ctx *cli.Context, outcome render.Result, start func() (*controlpb.Task, error)) error {
	t, err := followTask(ctx, start)
	if err == nil {
		err = admin.TaskError(t)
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

// followTask returns the task of a call when it has ended, or at once with --detach.
func followTask(ctx *cli.Context, first func() (*controlpb.Task, error)) (*controlpb.Task, error) {
	wanted, stop := untilSignal(ctx)
	defer stop()
	t, err := first()
	if err != nil || ctx.Bool("detach") {
		return t, err
	}
	return admin.FollowTask(wanted, gatewayOf(ctx, "control"), t)
}

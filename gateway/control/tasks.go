package control

import (
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
)

// taskTimeout is how long WaitTask waits. Its caller draws a progress bar from the answers.
const taskTimeout = 500 * time.Millisecond

// AddTasks has the server answer the calls of tasks.proto. Call it before Serve.
func (s *Server) AddTasks(runner *task.Runner) {
	controlpb.RegisterTasksServer(s, &taskService{runner: runner, attended: s.attended})
}

// Tasks has the calls of tasks.proto.
func (c *Client) Tasks() controlpb.TasksClient { return controlpb.NewTasksClient(c.conn) }

type taskService struct {
	controlpb.UnsafeTasksServer
	runner   *task.Runner
	attended *attendedTasks
}

func (s *taskService) ListTasks(ctx context.Context, _ *controlpb.ListTasksRequest) (*controlpb.TaskList, error) {
	tasks, err := s.runner.List(ctx)
	// A call that only waits for a recorded task has its kind and subject, and is not listed beside it.
	tasks = append(tasks, slices.DeleteFunc(s.attended.list(), func(call task.Task) bool {
		return slices.ContainsFunc(tasks, func(t task.Task) bool { return !t.State.Ended() && t.Kind == call.Kind && t.Subject == call.Subject })
	})...)
	tasks = slices.DeleteFunc(tasks, func(t task.Task) bool { return !t.IsVisible(ctx) })
	slices.SortStableFunc(tasks, func(a, b task.Task) int { return a.Created.Compare(b.Created) })
	list := &controlpb.TaskList{}
	for _, t := range tasks {
		list.Tasks = append(list.Tasks, taskOf(t))
	}
	return list, err
}

func (s *taskService) WaitTask(ctx context.Context, req *controlpb.TaskRequest) (*controlpb.Task, error) {
	timeout := taskTimeout
	if end, ok := ctx.Deadline(); ok { // answer in time, or the caller presumes the gateway dead
		timeout = min(timeout, time.Until(end)/4)
	}
	if t := s.attended.find(ctx, req.GetId()); t != nil {
		return taskOf(t.wait(ctx, timeout)), nil
	}
	t, err := s.runner.Wait(ctx, req.GetId(), timeout)
	return taskOf(t), err
}

func (s *taskService) CancelTask(ctx context.Context, req *controlpb.TaskRequest) (*controlpb.Task, error) {
	if t := s.attended.find(ctx, req.GetId()); t != nil {
		t.cancel(errCancelled)
		return taskOf(t.describe()), nil
	}
	t, err := s.runner.Cancel(ctx, req.GetId())
	return taskOf(t), err
}

// taskOf is a task as it goes over the wire.
func taskOf(t task.Task) *controlpb.Task {
	return &controlpb.Task{
		Id: t.ID, Kind: t.Kind, Subject: t.Subject, Volume: t.Volume, State: string(t.State), Stopping: t.Stopping(), Owner: t.Owner,
		PositionBytes: t.Position, TotalBytes: t.Total, Trouble: t.Trouble, Error: t.Error, Cause: t.Cause,
		ResultJson: t.Result, CreatedAt: pb.NsOf(t.Created), EndedAt: pb.NsOf(t.Ended),
	}
}

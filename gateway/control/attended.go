package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Attended describes calls that run as a task without a record, which lives only as long as its caller waits.
//
// Commands such as du, diff, a purge and long listings must work on a full disk and at a read-only gateway, where no
// record can be stored. Their call names a task in a header, and the gateway keeps its progress in memory. The command
// polls that task, so its timeout bounds the time without progress, and not the whole work.
type Attended struct {
	// ID is chosen by the caller, for Tasks.WaitTask.
	ID      string `json:"id"`
	Kind    string `json:"kind"`
	Subject string `json:"subject"`
	// Timeout ends a call that makes no progress for so long, with backend.ErrUnreachable. 0 is for ever.
	Timeout time.Duration `json:"patience"`
}

const (
	// attendedHeader has an Attended as JSON, in at most maxAttendedBytes. An older gateway ignores it.
	attendedHeader   = "curve-task-bin"
	maxAttendedBytes = 4096
	// listedAfter is the age from which ListTasks shows an attended task.
	listedAfter = time.Second
	// keptAfter is how long WaitTask still finds one that has ended.
	keptAfter = 5 * time.Second
)

// Context returns the context for such calls.
func (a Attended) Context(ctx context.Context) context.Context {
	a.Subject = fmt.Sprintf("%.400s", a.Subject)
	data, _ := json.Marshal(a) // cannot fail
	return metadata.AppendToOutgoingContext(ctx, attendedHeader, string(data))
}

func decodeAttended(header string) (a Attended, err error) {
	if len(header) > maxAttendedBytes || json.Unmarshal([]byte(header), &a) != nil || a.ID == "" || a.Timeout < 0 {
		return Attended{}, fmt.Errorf("%w: header %s", backend.ErrInvalid, attendedHeader)
	}
	return a, nil
}

// attendedTasks has those that run in this gateway.
type attendedTasks struct{ byID sync.Map }

type attendedTask struct {
	Attended
	tenant          string
	began           time.Time
	cancel          context.CancelCauseFunc
	position, total atomic.Int64
	// done is closed when the call has returned. Then the fields below are set.
	done  chan struct{}
	ended time.Time
	err   error
}

// intercept is a grpc.UnaryServerInterceptor that runs a call as a task if its header asks for that.
func (all *attendedTasks) intercept(call context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	headers := metadata.ValueFromIncomingContext(call, attendedHeader)
	if len(headers) == 0 {
		return handler(call, req)
	}
	a, err := decodeAttended(headers[0])
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(call)
	defer cancel(nil)
	a.ID = attendedID(ctx, a.ID)
	t := &attendedTask{Attended: a, tenant: backend.CallingTenant(ctx), began: time.Now(), cancel: cancel, done: make(chan struct{})}
	all.byID.Store(a.ID, t)
	timeout := cmp.Or(a.Timeout, math.MaxInt64)
	stall := time.AfterFunc(timeout, func() {
		cancel(fmt.Errorf("the storage is %w: the gateway works, but has made no progress for %v", backend.ErrUnreachable, timeout))
	})
	defer stall.Stop()
	resp, err := handler(backend.WithProgress(ctx, func(position, total int64) {
		stall.Reset(timeout)
		t.position.Store(position)
		t.total.Store(total)
	}), req)
	if err != nil && ctx.Err() != nil && call.Err() == nil {
		err = fmt.Errorf("%w: %v", context.Cause(ctx), err)
	}
	t.ended, t.err = time.Now(), err
	close(t.done)
	time.AfterFunc(keptAfter, func() { all.byID.CompareAndDelete(a.ID, t) })
	return resp, err
}

// attendedID puts the name of a tenant before the IDs that it chooses, so that it reaches no other task.
func attendedID(ctx context.Context, id string) string {
	if tenant := backend.CallingTenant(ctx); tenant != "" {
		return tenant + "/" + strings.TrimPrefix(id, tenant+"/")
	}
	return id
}

// find returns nil unless the task is an attended one.
func (all *attendedTasks) find(ctx context.Context, id string) *attendedTask {
	found, _ := all.byID.Load(attendedID(ctx, id))
	t, _ := found.(*attendedTask)
	return t
}

// list returns those that have run for a while, in any order.
func (all *attendedTasks) list() (tasks []task.Task) {
	for _, found := range all.byID.Range {
		if t := found.(*attendedTask).describe(); !t.State.Ended() && time.Since(t.Created) >= listedAfter {
			tasks = append(tasks, t)
		}
	}
	return tasks
}

var errCancelled = errors.New("the task was cancelled")

// wait describes the task when it has ended, or after timeout.
func (t *attendedTask) wait(ctx context.Context, timeout time.Duration) task.Task {
	waits.Nap(ctx, timeout, t.done)
	return t.describe()
}

func (t *attendedTask) describe() task.Task {
	d := task.Task{ID: t.ID, Kind: t.Kind, Subject: t.Subject, Tenant: t.tenant, State: task.Running, Position: t.position.Load(), Total: t.total.Load(), Created: t.began}
	if !waits.IsClosed(t.done) {
		return d
	}
	d.State, d.Ended = task.Done, t.ended
	switch {
	case errors.Is(t.err, errCancelled), errors.Is(t.err, context.Canceled):
		d.State = task.Cancelled
	case t.err != nil:
		d.State, d.Error = task.Failed, plain.Valid(t.err.Error())
	}
	return d
}

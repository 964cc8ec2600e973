package admin

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// quietTime is how long attended work runs before it gets a progress bar.
	quietTime = 500 * time.Millisecond
	// minTimeout is how long one step may take in any case, however short the Timeout is.
	minTimeout = 10 * time.Second
)

// Attend is like Ask, for work that may take longer than Timeout. The calls of ask run as a task with a progress bar.
// They fail if the gateway does not answer for Timeout, or makes no progress for that long.
func (g Gateway) Attend(ctx context.Context, kind, subject string, ask func(context.Context, *control.Client) error) error {
	return g.attend(ctx, control.Attended{Kind: kind, Subject: subject, Timeout: max(g.Timeout, minTimeout)}, ask)
}

func (g Gateway) attend(ctx context.Context, a control.Attended, ask func(context.Context, *control.Client) error) error {
	a.ID = fmt.Sprintf("%08x", rand.Uint32())
	return g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		if _, err := gw.Serving(deadline); err != nil { // do not start work on a gateway that hangs
			return err
		}
		work, end := context.WithCancelCause(ctx)
		var bar Progress
		var watching sync.WaitGroup
		watching.Go(func() { bar = g.watch(work, gw, a, end) })
		err := ask(a.Context(work), gw)
		if cause := context.Cause(work); err != nil && errors.Is(cause, control.ErrUnreachable) {
			err = cause
		}
		end(nil)
		watching.Wait()
		if bar != nil {
			bar.Finish(err)
		}
		return err
	})
}

// watch shows the progress of a task until ctx ends, and returns its bar, if it has begun one. It calls silent when
// the gateway has not answered for Timeout.
func (g Gateway) watch(ctx context.Context, gw *control.Client, a control.Attended, silent func(error)) (bar Progress) {
	for pause, heard := quietTime, time.Now().Add(quietTime); waits.Sleep(ctx, pause); pause = restartPoll {
		deadline, cancel := context.WithTimeout(ctx, g.Timeout)
		t, err := LookAtTask(a.ID)(deadline, gw)
		cancel()
		if !errors.Is(err, control.ErrUnreachable) {
			heard = time.Now()
		} else if time.Since(heard) >= g.Timeout { // a gateway that shuts down takes no new calls, but finishes the work
			silent(err)
		}
		if err == nil && t.State == string(task.Running) {
			if bar == nil {
				bar = g.begin(a.Kind, t.TotalBytes)
			}
			bar.Set(t.PositionBytes, t.TotalBytes)
		}
	}
	return bar
}

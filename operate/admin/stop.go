package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/process"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// StopOptions applies to Stop.
type StopOptions struct {
	// Force stops a gateway that has block devices, or does not answer. MissingOK succeeds if none runs.
	Force, MissingOK bool
}

// Stop sends SIGTERM to the gateway, and returns when it has ended.
func Stop(ctx context.Context, g Gateway, o StopOptions) error {
	switch runs, err := g.Runs(ctx); {
	case err != nil && !o.Force:
		return fmt.Errorf("%w; --force sends the signal without asking", err)
	case err == nil && !runs && o.MissingOK:
		return nil
	case err == nil && !runs:
		return fmt.Errorf("%w: no gateway answers at %s, so there is none to stop", control.ErrUnreachable, g.Address)
	case !o.Force:
		if err := checkNoDevices(ctx, g); err != nil {
			return err
		}
	}
	pid, err := endpoint.ListenerPID(g.Address)
	if err != nil {
		return err
	}
	id, err := process.Identify(pid)
	if err == nil {
		err = id.Signal(syscall.SIGTERM)
	}
	if err != nil && !errors.Is(err, process.ErrEnded) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, g.Timeout+gatewayStop)
	defer cancel()
	if id.AwaitExit(ctx) != nil {
		return fmt.Errorf("the gateway, pid %d, was told to stop, and still runs: see its log", pid)
	}
	g.Notes.add("stopped the gateway, pid %d", pid)
	return nil
}

// gatewayStop is how long a gateway may take to stop. It is enough for a drain while the cluster is unreachable.
const gatewayStop = 2 * gatewayStart

func checkNoDevices(ctx context.Context, g Gateway) error {
	devices, err := Mapped(ctx, g)
	if err != nil || len(devices) == 0 {
		return err
	}
	var paths []string
	for _, d := range devices {
		paths = append(paths, d.Path)
	}
	return fmt.Errorf("%w: the gateway serves %s: run `curve-nbd unmap --all` first, or give --force to let their IO wait for the next gateway",
		backend.ErrBusy, strings.Join(paths, ", "))
}

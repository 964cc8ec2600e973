// Package admin has the operations that take more than one call to a gateway or an MDS: import, export, copy, map,
// unmap, frozen snapshots, following a task, and recovering a cluster.
//
// Nothing here reads flags or prints. Remarks for the user go to Notes, and progress to a Progress. When its context
// ends, an operation removes what it has half made, and returns the context's cause. Errors wrap the sentinels of
// package backend, control.ErrUnreachable or plain.ErrUsage, and name options by their flags.
package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image"
	"github.com/opencurve/curve-nbd/pki"
)

// Gateway says how to reach a gateway, and where to report. An operation survives a replacement of the gateway
// between its calls.
type Gateway struct {
	// Address is the control socket, as unix:PATH, or the API, as https://HOST:PORT.
	Address string
	// TLSDir has the certificate for the API.
	TLSDir string
	// Timeout bounds each call.
	Timeout time.Duration
	Notes   Notes
	// Progress, if set, is called when a long step begins. size is in bytes, or below 0 if it is unknown.
	Progress func(what string, size int64) Progress
}

// Notes receives remarks and warnings for the user, a line at a time. It may be nil.
type Notes func(line string)

func (n Notes) add(format string, args ...any) {
	if n != nil {
		n(fmt.Sprintf(format, args...))
	}
}

// Progress follows one long step, until Finish.
type Progress interface {
	// Add counts bytes that are done. Several goroutines call it at once.
	Add(bytes int64)
	Set(position, total int64)
	// Say reports a problem that does not end the step.
	Say(line string)
	Finish(error)
}

type noProgress struct{}

func (noProgress) Add(int64)      {}
func (noProgress) Set(_, _ int64) {}
func (noProgress) Say(string)     {}
func (noProgress) Finish(error)   {}

func (g Gateway) begin(what string, size int64) Progress {
	if g.Progress == nil {
		return noProgress{}
	}
	return g.Progress(what, size)
}

// Ask connects to the gateway and runs ask, both within Timeout.
func (g Gateway) Ask(ctx context.Context, ask func(context.Context, *control.Client) error) (err error) {
	deadline, cancel := context.WithTimeout(ctx, g.Timeout)
	defer cancel()
	if control.IsRemote(g.Address) {
		gw, err := g.remote()
		if err != nil {
			return err
		}
		return ask(deadline, gw)
	}
	gw, err := control.Dial(deadline, g.Address)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, gw.Close()) }()
	if err := checkNotTooOld(deadline, gw); err != nil {
		return err
	}
	return ask(deadline, gw)
}

// remotes has a *control.Client for each address and certificate, so that a command needs one handshake for all its
// calls. Such a client connects anew by itself.
var remotes sync.Map

func (g Gateway) remote() (*control.Client, error) {
	key := [2]string{g.Address, g.TLSDir}
	if gw, known := remotes.Load(key); known {
		return gw.(*control.Client), nil
	}
	config, err := pki.ForCalls(g.TLSDir)
	if err != nil {
		return nil, err
	}
	gw, err := control.DialRemote(g.Address, config)
	if err == nil {
		remotes.Store(key, gw)
	}
	return gw, err
}

// checkNotTooOld refuses a gateway from before version 0.5.0, which would ignore parts of a request.
func checkNotTooOld(deadline context.Context, gw *control.Client) error {
	list, err := gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
	if err == nil && !list.AnyCurveUser { // the caller's own call reports any other failure
		return fmt.Errorf("%w: the running gateway is older than 0.5.0: replace it with this program, by `systemctl reload curve-nbd` or `curve-nbd serve --replace`", backend.ErrNotSupported)
	}
	return nil
}

// Call is Ask for a function with a result.
func Call[T any](ctx context.Context, g Gateway, call func(context.Context, *control.Client) (T, error)) (result T, err error) {
	err = g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		result, err = call(deadline, gw)
		return err
	})
	return result, err
}

func isUnreachable(err error) bool {
	return errors.Is(err, control.ErrUnreachable) || errors.Is(err, backend.ErrUnreachable)
}

// open opens a volume to read and write its data. It returns ErrBusy if another gateway has it.
func (g Gateway) open(ctx context.Context, volume string) (*image.Export, error) {
	path, err := control.SocketPath(g.Address)
	if err != nil {
		return nil, err
	}
	deadline, cancel := context.WithTimeout(ctx, g.Timeout)
	defer cancel()
	e, err := image.OpenExport(deadline, client.Target{Network: "unix", Address: control.DataPath(path), Export: volume})
	refused := new(client.OptionError)
	switch {
	case errors.As(err, &refused) && refused.Reply == client.RepErrPolicy:
		return nil, fmt.Errorf("%w: %s", backend.ErrBusy, refused.Message)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return nil, fmt.Errorf("%w: no gateway serves data at unix:%s", control.ErrUnreachable, control.DataPath(path))
	case err == nil:
		e.TrustHoles()
	}
	return e, err
}

// measured reports the progress of a copy of size bytes.
func (g Gateway) measured(what string, size int64, work func(image.Options) error) error {
	progress := g.begin(what, size)
	err := work(image.Options{Progress: progress.Add})
	progress.Finish(err)
	return err
}

// Status asks for the status and the iSCSI targets at once: each takes up to a second while the MDS is away.
func Status(ctx context.Context, gw *control.Client) (status *controlpb.Status, targets *controlpb.TargetList, err error) {
	var asking sync.WaitGroup
	var targetsErr error
	asking.Go(func() { targets, targetsErr = gw.ListTargets(ctx, &controlpb.ListTargetsRequest{}) })
	status, err = gw.GetStatus(ctx, &controlpb.GetStatusRequest{})
	asking.Wait()
	if errors.Is(targetsErr, backend.ErrNotSupported) {
		targetsErr = nil
	}
	return status, targets, cmp.Or(err, targetsErr)
}

// GetStatus asks for the status alone.
func GetStatus(ctx context.Context, gw *control.Client) (*controlpb.Status, error) {
	return gw.GetStatus(ctx, &controlpb.GetStatusRequest{})
}

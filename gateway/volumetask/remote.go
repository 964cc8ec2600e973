package volumetask

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/task"
)

// These kinds differ from those for curve-nbd's own stores, so that a gateway without a snapshot server does not claim
// them.
const (
	kindRemoteSnapshot = "curve-snapshot"
	kindRemoteClone    = "curve-clone"
	kindRemoteFlatten  = "curve-flatten"
	kindRemoteRollback = "curve-rollback"
)

// interimLayout is the label of a snapshot that was made only to clone its volume.
const interimLayout = "clone-20060102-150405.000000"

// remoteWork runs the snapshots, clones and rollbacks of a backend.SnapshotServer as tasks. The server moves the data.
// A task takes it through the steps, across restarts of either side, and removes what a failure has left. Whatever can
// be refused is refused before the task starts, so that it is not done at some later time.
type remoteWork struct {
	gateway *gateway.Gateway
	runner  *task.Runner
	server  backend.SnapshotServer
}

// remoteArgs are the arguments of all four kinds.
type remoteArgs struct {
	// NewSnapshot is made first; "" for none.
	NewSnapshot string `json:"new_snapshot,omitempty"`
	// Volume is made from the snapshot Source, is rolled back to it, or reads from it.
	Volume string `json:"volume,omitempty"`
	Source string `json:"source,omitempty"`
	// The rest describes the volume that a rollback replaces.
	ID    backend.VolumeID `json:"id,omitempty"`
	Epoch backend.Epoch    `json:"epoch,omitempty"`
	Size  int64            `json:"size,omitempty"`
	QoS   backend.QoS      `json:"qos,omitzero"`
}

// newRemoteWork returns nil for a backend without a snapshot server.
func newRemoteWork(g *gateway.Gateway, runner *task.Runner) *remoteWork {
	w := &remoteWork{g, runner, g.Traits().SnapshotServer}
	if w.server == nil {
		return nil
	}
	w.register(kindRemoteSnapshot, func(context.Context, *task.Run, remoteArgs) (any, error) { return nil, nil })
	w.register(kindRemoteClone, w.clone)
	w.register(kindRemoteFlatten, w.flatten)
	w.register(kindRemoteRollback, w.rollBack)
	return w
}

// register adds a kind of task that makes its new snapshot, and then does the rest. These tasks only wait for the
// server, so they need not take turns.
func (w *remoteWork) register(kind string, rest func(context.Context, *task.Run, remoteArgs) (any, error)) {
	w.runner.Register(kind, task.Kind{Urgent: true, Undo: w.undo, Run: func(ctx context.Context, run *task.Run) (any, error) {
		var args remoteArgs
		var snapshotMade bool
		err := run.Load(&args, &snapshotMade)
		if err == nil && args.NewSnapshot != "" && !snapshotMade {
			if err = w.server.MakeSnapshot(ctx, args.NewSnapshot, run.Working); err == nil {
				err = run.Save(ctx, true)
			}
		}
		if err != nil {
			return nil, err
		}
		return rest(ctx, run, args)
	}})
}

// undo removes the snapshot that a task has made. A rollback's snapshot stays once it is complete: from then on the
// server may replace the volume, and the snapshot is the only way back.
func (w *remoteWork) undo(ctx context.Context, run *task.Run) error {
	var args remoteArgs
	var snapshotMade bool
	if err := run.Load(&args, &snapshotMade); err != nil || args.NewSnapshot == "" || args.ID != 0 && snapshotMade {
		return err
	}
	if _, err := w.server.RemoveSnapshot(ctx, args.NewSnapshot); !errors.Is(err, backend.ErrNotFound) {
		return err
	}
	return nil
}

// start starts a task that creates or changes the named volume or snapshot. It returns ErrBusy while another task does.
func (w *remoteWork) start(ctx context.Context, kind, name string, args remoteArgs) (task.Task, error) {
	name = strings.TrimPrefix(name, "/")
	resource := "content of " + name
	if err := w.runner.CheckFree(ctx, resource); err != nil {
		return task.Task{}, err
	}
	if args.NewSnapshot != "" {
		if err := w.server.CheckSnapshot(ctx, args.NewSnapshot); err != nil {
			return task.Task{}, err
		}
	}
	return w.runner.Start(ctx, task.Spec{Kind: kind, Subject: name, Resource: resource, Args: args})
}

// run starts a task and waits for it. While the task is in trouble it reports no progress, so its caller can time out.
func (w *remoteWork) run(ctx context.Context, kind, name string, args remoteArgs) error {
	t, err := w.start(ctx, kind, name, args)
	if err != nil {
		return err
	}
	for !t.State.Ended() {
		if t.Trouble == "" {
			backend.ReportProgress(ctx, t.Position, t.Total)
		}
		next, err := w.runner.Wait(ctx, t.ID, time.Second/2)
		if err = cmp.Or(ctx.Err(), err); err != nil {
			return fmt.Errorf("%w; the task goes on, see `task wait %s`. %s", err, t.ID, t.Trouble)
		}
		t = next
	}
	if t.State != task.Done {
		return task.ErrorOf(cmp.Or(t.Error, "the task was cancelled"), t.Cause)
	}
	return nil
}

func (w *remoteWork) createSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	if len(names) != 1 {
		return nil, fmt.Errorf("%w: Curve's snapshot server cannot make snapshots of several volumes at one moment: name one at a time", backend.ErrNotSupported)
	}
	if err := w.run(ctx, kindRemoteSnapshot, names[0], remoteArgs{NewSnapshot: names[0]}); err != nil {
		return nil, err
	}
	made, err := w.server.Snapshot(ctx, names[0])
	return []backend.VolumeInfo{made}, err
}

// cloneVolume clones a volume through a new snapshot, since a clone of the volume itself would show later writes.
func (w *remoteWork) cloneVolume(ctx context.Context, source, name string) (backend.VolumeInfo, error) {
	args := remoteArgs{Source: source, Volume: name}
	_, err := w.gateway.Volume(ctx, source)
	if err == nil {
		args.Source += "@" + time.Now().UTC().Format(interimLayout)
		args.NewSnapshot = args.Source
	} else if errors.Is(err, backend.ErrNotFound) && strings.Contains(source, "@") {
		_, err = w.server.Snapshot(ctx, source)
	}
	if err = cmp.Or(err, w.server.CheckClone(ctx, name)); err == nil {
		err = w.run(ctx, kindRemoteClone, name, args)
	}
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	return w.gateway.Volume(ctx, name)
}

// clone ignores a cancellation, as the server would finish the clone anyway.
func (w *remoteWork) clone(ctx context.Context, _ *task.Run, args remoteArgs) (any, error) {
	return nil, w.server.Clone(context.WithoutCancel(ctx), args.Source, args.Volume)
}

func (w *remoteWork) startFlatten(ctx context.Context, name string) (task.Task, error) {
	if _, err := w.server.Snapshots(ctx, name); err != nil { // the server must be there now
		return task.Task{}, err
	}
	v, err := w.gateway.Volume(ctx, name)
	if err != nil {
		return task.Task{}, err
	}
	return w.start(ctx, kindRemoteFlatten, v.Name, remoteArgs{Volume: v.Name, Source: v.SourceName})
}

// flatten also removes the source, if that was made only for the clone and no other clone reads from it.
func (w *remoteWork) flatten(ctx context.Context, run *task.Run, args remoteArgs) (any, error) {
	if err := w.server.Flatten(ctx, args.Volume, run.Working); err != nil {
		return nil, err
	}
	if _, err := time.Parse(interimLayout, args.Source[strings.LastIndexByte(args.Source, '@')+1:]); err == nil {
		if _, err := w.server.RemoveSnapshot(ctx, args.Source); errors.Is(err, backend.ErrUnreachable) {
			return nil, err
		}
	}
	return Flattened{Volume: args.Volume, Dependent: []string{}}, nil
}

func (w *remoteWork) startRollback(ctx context.Context, snapshot string, discard bool) (task.Task, error) {
	v, err := w.server.CheckReplace(ctx, snapshot)
	if err = cmp.Or(w.checkUnattached(ctx, v), err); err != nil {
		return task.Task{}, err
	}
	args := remoteArgs{Source: snapshot, Volume: v.Name, ID: v.ID, Epoch: v.Epoch, Size: v.Size, QoS: v.QoS}
	if !discard {
		args.NewSnapshot = v.Name + "@before-rollback-" + time.Now().UTC().Format("20060102-150405.000000")
	}
	return w.start(ctx, kindRemoteRollback, v.Name, args)
}

// checkUnattached returns ErrBusy, with their names, while clients use a volume. Curve's MDS does not
// know of clients that only read.
func (w *remoteWork) checkUnattached(ctx context.Context, v backend.VolumeInfo) error {
	if v.ID == 0 { // the volume was not found
		return nil
	}
	reports, _, err := w.gateway.Attachments(ctx, v.ID)
	if names := attach.Names(reports, attach.Client.Works); names != "" {
		return fmt.Errorf("%w: volume %q is open for %s: stop or unmap that first", backend.ErrBusy, v.Name, names)
	}
	return err
}

// rollBack replaces the volume with a lazy clone, which takes seconds, and flattens that while it can be used. The
// server cannot stop a replacement, so a cancellation comes too late here, and the task must not end as cancelled.
func (w *remoteWork) rollBack(ctx context.Context, run *task.Run, args remoteArgs) (any, error) {
	old := backend.VolumeInfo{Name: args.Volume, ID: args.ID, Epoch: args.Epoch, Size: args.Size, QoS: args.QoS}
	if err := w.server.Replace(context.WithoutCancel(ctx), args.Source, old); err != nil && args.NewSnapshot != "" {
		return nil, fmt.Errorf("%w; the snapshot %s stays", err, args.NewSnapshot)
	} else if err != nil {
		return nil, err
	}
	if err := w.server.Flatten(ctx, args.Volume, run.Working); err != nil && ctx.Err() != nil {
		run.Warn(errors.New("the volume is rolled back, but may still read from the snapshot: run `volume flatten`"))
	} else if err != nil {
		return nil, fmt.Errorf("the volume is rolled back, but still reads from the snapshot: %w", err)
	}
	return RolledBack{Snapshot: args.Source, Kept: args.NewSnapshot}, nil
}

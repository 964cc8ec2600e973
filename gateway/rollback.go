package gateway

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// RollBack makes a volume what its snapshot VOLUME@SNAPSHOT shows. All snapshots stay. Unless discard is set,
// a new one keeps what the volume was before; kept is its name. ErrBusy while the volume is open.
//
// If it is interrupted, the volume cannot be opened until a rollback has succeeded, to any snapshot.
func (g *Gateway) RollBack(ctx context.Context, name string, discard bool) (kept string, err error) {
	meta, err := g.snapshots()
	switch {
	case err != nil:
		return "", err
	case !isSnapshot(name):
		return "", fmt.Errorf("%w: write VOLUME@SNAPSHOT", backend.ErrInvalid)
	case g.opts.ReadOnly || g.readOnly():
		return "", fmt.Errorf("roll back: this gateway is %w", backend.ErrReadOnly)
	}
	snapshot, err := g.Open(ctx, name)
	if err != nil {
		return "", err
	}
	defer snapshot.Release()
	volume, _, _ := backend.SplitSnapshot(snapshot.export.name)
	e, err := g.acquireForRollback(ctx, volume)
	if err != nil {
		return "", err
	}
	defer e.release()
	if !discard {
		if kept, err = e.keepPresent(ctx, meta); err != nil {
			return "", fmt.Errorf("keep what %q holds now: %w", volume, err)
		}
	}
	return kept, e.rollBack(ctx, meta, snapshot.export)
}

// acquireForRollback opens an export that no client can join.
func (g *Gateway) acquireForRollback(ctx context.Context, name string) (*export, error) {
	if _, err := g.stableExport(ctx, name); err != nil { // its last client may just have left
		return nil, err
	}
	e := &export{gateway: g, name: name, forRollback: true, ready: make(chan struct{}), handles: 1}
	g.mu.Lock()
	closed, taken := g.closed, g.exports[name] != nil
	if !closed && !taken {
		g.exports[name] = e
	}
	g.mu.Unlock()
	switch {
	case closed:
		return nil, fmt.Errorf("gateway is shutting down: %w", backend.ErrClosed)
	case taken:
		return nil, g.openHere(name, fmt.Errorf("%w: volume %q is open here", backend.ErrBusy, name))
	}
	return e.open(ctx, false)
}

// keepPresent makes a snapshot, unless the volume is what an interrupted rollback has left.
func (e *export) keepPresent(ctx context.Context, meta backend.Snapshots) (name string, err error) {
	if err := e.volume().AwaitClaim(ctx); err != nil {
		return "", err
	}
	info, err := e.gateway.meta.Volume(ctx, e.name)
	if err != nil || info.State == backend.VolumeRollingBack {
		return "", err
	}
	name = e.name + "@before-rollback-" + time.Now().UTC().Format("20060102-150405.000")
	_, err = meta.CreateSnapshots(ctx, []string{name})
	return name, err
}

func (e *export) rollBack(ctx context.Context, meta backend.Snapshots, to *export) error {
	v := e.volume()
	if err := meta.MarkRollback(ctx, v.ID(), v.Epoch(), true); err != nil {
		return err
	}
	err := v.RollBack(ctx, to.volume(), func(_, _ int64) {})
	if err == nil {
		err = meta.MarkRollback(ctx, v.ID(), v.Epoch(), false)
	}
	if err != nil {
		e.gateway.log.Warn("a rollback was interrupted: the volume cannot be opened until it is repeated", "snapshot", to.name, "error", err)
		return fmt.Errorf("the rollback was interrupted, and %q cannot be opened until it is repeated: %w", e.name, err)
	}
	e.gateway.log.Info("volume rolled back", "volume", e.name, "snapshot", to.name)
	return nil
}

package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// CloneVolume makes a volume that begins as the snapshot VOLUME@SNAPSHOT, or as a volume is now. It copies
// nothing, and the clone can be opened at once.
func (g *Gateway) CloneVolume(ctx context.Context, source, name string) (backend.VolumeInfo, error) {
	meta, ok := g.meta.(backend.Clones)
	switch {
	case !ok:
		return backend.VolumeInfo{}, fmt.Errorf("%w: the volumes of this gateway cannot be cloned", backend.ErrNotSupported)
	case isSnapshot(name):
		return backend.VolumeInfo{}, fmt.Errorf("%w: %.80q is the name of a snapshot: the source comes first, then the new volume", backend.ErrInvalid, name)
	}
	of, err := g.meta.Volume(ctx, source)
	switch {
	case err != nil:
		return of, err
	case of.State == backend.VolumeRollingBack:
		return of, backend.ErrRollingBack
	case of.State != backend.VolumeSnapshot:
		return g.clonePresent(ctx, of.Name, name)
	}
	v, err := meta.CloneVolume(ctx, of.ID, name)
	if err == nil {
		g.log.Info("volume cloned", "volume", v.Name, "id", uint64(v.ID), "source", of.Name)
	}
	return v, err
}

// CloneBackup is that of backend.Clones.
func (g *Gateway) CloneBackup(ctx context.Context, spec backend.VolumeSpec, backup string, access []byte) (backend.VolumeInfo, error) {
	meta, ok := g.meta.(backend.Clones)
	if !ok {
		return backend.VolumeInfo{}, fmt.Errorf("%w: the volumes of this gateway cannot read from a backup: leave --lazy out", backend.ErrNotSupported)
	}
	return meta.CloneBackup(ctx, spec, backup, access)
}

// clonePresent clones a new snapshot, and removes that: so it lives as long as the clone needs it.
func (g *Gateway) clonePresent(ctx context.Context, source, name string) (backend.VolumeInfo, error) {
	snapshot := source + "@clone-" + time.Now().UTC().Format("20060102-150405.000000")
	if _, err := g.CreateSnapshots(ctx, []string{snapshot}); err != nil {
		return backend.VolumeInfo{}, err
	}
	v, err := g.CloneVolume(ctx, snapshot, name)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	if _, err := g.RemoveSnapshot(ctx, snapshot); err != nil {
		g.log.Warn("a snapshot that was made for a clone stays: `volume snapshot rm` removes it", "snapshot", snapshot, "error", err)
	}
	return v, err
}

// ElsewhereError is the ErrBusy of work that only the gateway can do which has the volume open.
type ElsewhereError struct{ Owner string }

func (e *ElsewhereError) Error() string { return fmt.Sprintf("%q has the volume open", e.Owner) }

// Unwrap makes errors.Is(err, backend.ErrBusy) hold.
func (e *ElsewhereError) Unwrap() error { return backend.ErrBusy }

// Flatten tries once to make a clone independent of its source, by a call of Volume.Flatten or
// Volume.FillFromBackup, which may outlast it if ctx ends. It never keeps a client from the volume: if
// that is opened or closed meanwhile, Flatten fails with ErrStaleEpoch, ErrClosed or ErrBusy, and the next
// call goes on from there. *ElsewhereError.
func (g *Gateway) Flatten(ctx context.Context, clone backend.VolumeInfo, flatten func(*volume.Volume) error) (err error) {
	if g.opts.ReadOnly || g.readOnly() {
		return fmt.Errorf("flatten: this gateway is %w", backend.ErrReadOnly)
	}
	v, opened, err := g.borrow(ctx, clone.Name)
	if errors.Is(err, backend.ErrBusy) && clone.Owner != "" && clone.Owner != g.opts.Owner {
		return &ElsewhereError{clone.Owner}
	}
	if err != nil {
		return err
	}
	if opened {
		defer func() { err = cmp.Or(err, v.Close(ctx)) }()
	}
	if v.ID() != clone.ID {
		return fmt.Errorf("%w: %q was renamed", backend.ErrBusy, clone.Name)
	}
	// Changes that wait for a leader end only when the volume is closed.
	ended := make(chan error, 1)
	go func() { ended <- flatten(v) }()
	select {
	case err = <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// borrow returns the open of an export, which may be closed at any time. If no export has the volume, it
// opens it in the background. No client here opens it meanwhile: Meta could take that one for dead.
func (g *Gateway) borrow(ctx context.Context, name string) (v *volume.Volume, opened bool, err error) {
	e, err := g.stableExport(ctx, name)
	if err != nil {
		return nil, false, err
	}
	if e == nil || e.isLost() {
		release, ok := g.reserve(name)
		if !ok {
			return nil, false, fmt.Errorf("%w: %q is being opened", backend.ErrBusy, name)
		}
		defer release()
	} else {
		if s := e.standby.Load(); s != nil {
			if err := s.acquireTurn(ctx); err != nil {
				return nil, false, err
			}
			defer func() { <-s.turn }()
		}
		if e.standby.Load() == nil {
			return e.volume(), false, nil
		}
	}
	v, err = volume.Open(ctx, g.meta, g.chunks, name, g.options(backend.OpenBackground))
	return v, err == nil, err
}

// reserve has clients of a name wait until release, as for an export that is being opened. It fails if there
// is one.
func (g *Gateway) reserve(name string) (release func(), ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if e := g.exports[name]; e != nil {
		if !e.opened || e.closing || !e.isLost() {
			return nil, false
		}
		g.setAside(e)
	}
	e := &export{gateway: g, name: name, ready: make(chan struct{})}
	g.exports[name] = e
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.exports, name)
		close(e.ready)
	}, true
}

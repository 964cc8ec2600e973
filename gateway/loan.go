package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// ElsewhereError is the ErrBusy of work that only the gateway can do which has the volume open.
type ElsewhereError struct{ Owner string }

func (e *ElsewhereError) Error() string { return fmt.Sprintf("%q has the volume open", e.Owner) }

// Unwrap makes errors.Is(err, backend.ErrBusy) hold.
func (e *ElsewhereError) Unwrap() error { return backend.ErrBusy }

// Borrow does long work on a volume, and never keeps a client from it. work may outlast Borrow if ctx ends.
// *ElsewhereError; after ErrBusy, look the volume up again.
func (g *Gateway) Borrow(ctx context.Context, v backend.VolumeInfo, work func(*Loan) error) (err error) {
	if g.opts.ReadOnly || g.readOnly() {
		return fmt.Errorf("this gateway is %w", backend.ErrReadOnly)
	}
	l := &Loan{gateway: g, name: v.Name, id: v.ID}
	// The work is listed, but guards nothing: it ends when its volume is removed.
	defer g.roll.add(v.ID, attach.Client{Kind: attach.Task, State: attach.Holding}, nil).remove(false)
	g.borrowed.Store(v.ID, l)
	defer g.borrowed.CompareAndDelete(v.ID, l)
	defer func() { err = cmp.Or(err, l.end(ctx)) }()
	// Changes that wait for a leader end only when the volume is closed.
	return waits.Call(ctx, nil, func() error { return work(l) })
}

// Loan leads to whichever open of a volume is the present one. Do may be called concurrently.
type Loan struct {
	gateway *Gateway
	name    string
	id      backend.VolumeID

	mu      sync.Mutex // guards the fields below, also while the volume is opened or closed
	current *volume.Volume
	opened  bool // current is no export's
	ended   bool
}

// Do takes a step. If a client opens or closes the volume meanwhile, it repeats the step with the next open. So
// clients that come and go do not set the work back. ctx has to end with that of Borrow.
func (l *Loan) Do(ctx context.Context, step func(*volume.Volume) error) error {
	interrupted := false
	return attach.Retry(ctx, nil, func() error {
		v, err := l.get(ctx)
		interrupted = false
		if err != nil {
			return err
		}
		err = step(v)
		interrupted = errors.Is(err, backend.ErrStaleEpoch) || errors.Is(err, backend.ErrClosed) || err != nil && v.Lost() != nil
		if interrupted {
			l.drop(ctx, v)
		}
		return err
	}, func(error) bool { return interrupted })
}

func (l *Loan) get(ctx context.Context) (*volume.Volume, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.ended:
		return nil, backend.ErrClosed
	case l.current != nil:
		return l.current, nil
	}
	v, opened, err := l.borrow(ctx)
	if errors.Is(err, backend.ErrNotFound) {
		return nil, fmt.Errorf("%w: %q was renamed or removed", backend.ErrBusy, l.name)
	}
	l.current, l.opened = v, opened
	return v, err
}

func (l *Loan) drop(ctx context.Context, v *volume.Volume) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.current == v {
		_ = l.closeLocked(ctx) // it has lost the volume
	}
}

func (l *Loan) end(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
	return l.closeLocked(ctx)
}

func (l *Loan) closeLocked(ctx context.Context) (err error) {
	if l.opened {
		err = l.current.Close(ctx)
	}
	l.current, l.opened = nil, false
	return err
}

// borrow returns the open of an export, which may be closed at any time. If no export has the volume, it
// opens it in the background. No client here opens it meanwhile: Meta could take that one for dead.
func (l *Loan) borrow(ctx context.Context) (v *volume.Volume, opened bool, err error) {
	g := l.gateway
	e, err := g.stableExport(ctx, l.name)
	if err != nil {
		return nil, false, err
	}
	var release func()
	if e == nil {
		release, _ = g.reserve(l.name)
	} else {
		release, _ = e.takeTurn(ctx)
	}
	if release == nil {
		return nil, false, fmt.Errorf("%w: %q is being opened or closed", backend.ErrBusy, l.name)
	}
	defer release()
	if e != nil && e.id == l.id && e.presentTenure() != nil {
		return e.volume(), false, nil
	}
	info, err := g.meta.Volume(ctx, l.name)
	if err == nil {
		err = g.checkIdentity(ctx, attach.Identity{Volume: l.id}, info)
	}
	if err == nil {
		v, _, err = g.openVolume(ctx, info, backend.OpenBackground, attach.Purpose{Harmless: true})
	}
	if errors.Is(err, backend.ErrBusy) && g.isOther(info.Owner) {
		err = &ElsewhereError{info.Owner}
	}
	return v, err == nil, err
}

// reserve has clients of a name wait until release, as for an export that is being opened. It fails if there
// is one.
func (g *Gateway) reserve(name string) (release func(), ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.exports[name] != nil {
		return nil, false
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

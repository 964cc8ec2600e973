package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/volume"
)

// reopenPause keeps work in the background from racing with whoever has just taken its volume.
const reopenPause = 100 * time.Millisecond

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
	g.borrowed.Store(v.ID, l)
	defer g.borrowed.CompareAndDelete(v.ID, l)
	defer func() { err = cmp.Or(err, l.end(ctx)) }()
	// Changes that wait for a leader end only when the volume is closed.
	ended := make(chan error, 1)
	go func() { ended <- work(l) }()
	select {
	case err = <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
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
	for {
		v, err := l.get(ctx)
		if err != nil {
			return err
		}
		if err = step(v); !errors.Is(err, backend.ErrStaleEpoch) && !errors.Is(err, backend.ErrClosed) {
			return err
		}
		l.drop(ctx, v)
		if !await.Sleep(ctx, reopenPause) {
			return err
		}
	}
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
	g, gone := l.gateway, fmt.Errorf("%w: %q was renamed or removed", backend.ErrBusy, l.name)
	info, err := g.meta.Volume(ctx, l.name)
	if errors.Is(err, backend.ErrNotFound) || err == nil && info.ID != l.id {
		return nil, gone
	}
	if err != nil {
		return nil, err
	}
	v, opened, err := g.borrow(ctx, l.name)
	if errors.Is(err, backend.ErrBusy) && info.Owner != "" && info.Owner != g.opts.Owner {
		return nil, &ElsewhereError{info.Owner}
	}
	if err != nil {
		return nil, err
	}
	if l.current, l.opened = v, opened; v.ID() != l.id {
		return nil, errors.Join(gone, l.closeLocked(ctx))
	}
	return v, nil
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

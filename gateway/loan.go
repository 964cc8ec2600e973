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

// ElsewhereError is the ErrBusy for work that must be done by the gateway which has the volume open.
type ElsewhereError struct{ Owner string }

func (e *ElsewhereError) Error() string { return fmt.Sprintf("%q has the volume open", e.Owner) }

// Unwrap makes errors.Is(err, backend.ErrBusy) hold.
func (e *ElsewhereError) Unwrap() error { return backend.ErrBusy }

// Borrow runs long work on a volume, such as a flatten or a move, without ever keeping a client from the volume. If ctx
// ends, work may still be running when Borrow returns. The error is an *ElsewhereError if another gateway has the
// volume. After any other ErrBusy, the caller should look the volume up again.
func (g *Gateway) Borrow(ctx context.Context, v backend.VolumeInfo, work func(*Loan) error) (err error) {
	if g.opts.ReadOnly || g.readOnly() {
		return fmt.Errorf("this gateway is %w", backend.ErrReadOnly)
	}
	l := &Loan{gateway: g, name: v.Name, id: v.ID}
	// The work is reported as an attachment, but does not guard the volume: it ends if the volume is removed.
	defer g.roll.add(v.ID, attach.Client{Kind: attach.Task, State: attach.Holding}, nil).remove(false)
	g.borrowed.Store(v.ID, l)
	defer g.borrowed.CompareAndDelete(v.ID, l)
	defer func() { err = cmp.Or(err, l.end(ctx)) }()
	// work runs on another goroutine, because changes that wait for a leader end only when the volume is closed.
	return waits.Call(ctx, nil, func() error { return work(l) })
}

// Loan gives long work access to the volume's current open, which changes as clients come and go. Do may be called
// concurrently.
type Loan struct {
	gateway *Gateway
	name    string
	id      backend.VolumeID

	mu      sync.Mutex // guards the fields below, also while the volume is opened or closed
	current *volume.Volume
	opened  bool // the Loan has opened current itself, and must close it
	ended   bool
}

// Do runs one step of the work. If a client opens or closes the volume meanwhile, Do repeats the step on the next open,
// so only that step is lost. ctx must end when the context of Borrow does.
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
		_ = l.closeLocked(ctx) // the open is lost or closed already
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

// borrow returns the open of an export, which may be closed at any time. If no export owns the volume, borrow opens it
// for background work, and sets opened. Local clients wait meanwhile: Meta could mistake a concurrent open by this
// gateway for that of a dead process.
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
		v, _, err = g.openVolume(ctx, info, backend.OpenBackground, attach.Purpose{Maintenance: true})
	}
	if errors.Is(err, backend.ErrBusy) && g.isOther(info.Owner) {
		err = &ElsewhereError{info.Owner}
	}
	return v, err == nil, err
}

// reserve makes clients of a name wait until release is called, as they do while an export is being opened. It fails if
// the name has an export.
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

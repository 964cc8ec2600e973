package multipath

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/attach"
)

// Front is the protocol's side of a Path. Its methods are called one at a time.
type Front interface {
	// Activate gives it the volume. After an error the path stays in standby.
	Activate(ctx context.Context, h *gateway.Handle) error
	// Deactivate takes the volume away. It calls done, which does not block, after the last command on the handle.
	Deactivate(done func())
	// Offer says whether a standby shall report itself as usable, but not optimized. Initiators send nothing to a
	// plain standby, so this is how they can show that they have lost their other path. See Path.Wanted.
	Offer(usable bool)
	// Resized gives the size of the volume when that may have changed.
	Resized(size int64)
}

// Options of NewPath.
type Options struct {
	Gateway *gateway.Gateway
	Volume  string
	ID      backend.VolumeID
	// Shared says that other gateways may serve the volume, one at a time.
	Shared bool
	Logger *slog.Logger
}

// Path is this gateway's way to a volume. Call Open, run Follow, and then Close.
type Path struct {
	opts   Options
	handle atomic.Pointer[gateway.Handle] // nil in standby
	// These signals wake Follow. Each has room for one.
	lost, free, wanted chan struct{}

	mu      sync.Mutex // guards clients, and keeps a new handle from missing a change of it
	clients int
}

// NewPath returns a path that is not open yet.
func NewPath(o Options) *Path {
	o.Logger = o.Logger.With("volume", o.Volume)
	return &Path{opts: o, lost: make(chan struct{}, 1), free: make(chan struct{}, 1), wanted: make(chan struct{}, 1)}
}

var errReplaced = fmt.Errorf("%w: the volume of this logical unit was removed, another has its name: remove the unit and add it again", backend.ErrNotFound)

// Volume looks the volume up. ErrNotFound also if another one has its name.
func (p *Path) Volume(ctx context.Context) (backend.VolumeInfo, error) {
	v, err := p.opts.Gateway.Volume(ctx, p.opts.Volume)
	if err == nil && v.ID != p.opts.ID {
		err = errReplaced
	}
	return v, err
}

// Open opens the volume. The path is in standby while that is busy: another gateway has it, or it is being rolled back.
func (p *Path) Open(ctx context.Context) (backend.VolumeInfo, error) {
	v, err := p.Volume(ctx)
	if err != nil {
		return v, fmt.Errorf("volume %q: %w", p.opts.Volume, err)
	}
	switch h, err := p.openVolume(ctx); {
	case err == nil:
		p.handle.Store(h)
	case !errors.Is(err, backend.ErrBusy):
		return v, err
	case errors.Is(err, backend.ErrRollingBack) || !p.opts.Shared:
		p.opts.Logger.Warn("the volume is busy: the logical unit is in standby", "reason", err)
	default:
		p.opts.Logger.Info("another gateway has the volume: the logical unit is in standby", "owner", v.Owner)
	}
	return v, nil
}

// IsLasting says whether a unit that could not be opened would fail in the same way at the next login.
func IsLasting(err error) bool {
	lasting := []error{backend.ErrNotFound, backend.ErrIO, backend.ErrChecksum, backend.ErrInvalid, backend.ErrNotSupported, backend.ErrDenied}
	return slices.ContainsFunc(lasting, func(kind error) bool { return errors.Is(err, kind) })
}

// openVolume returns ErrBusy also if another gateway has taken the volume, and a client here still has it open.
func (p *Path) openVolume(ctx context.Context) (*gateway.Handle, error) {
	r := attach.Request{Volume: p.opts.Volume, Identity: attach.Identity{Volume: p.opts.ID}, Policy: attach.LocalUnit, Kind: attach.Unit}
	if !p.opts.Shared {
		return p.opts.Gateway.Attach(ctx, r)
	}
	r.Policy = attach.SharedUnit
	h, err := p.opts.Gateway.Attach(ctx, r) // the open decides which path is the active one
	if err != nil {
		return nil, err
	}
	if err = h.ProveOwner(ctx); errors.Is(err, backend.ErrStaleEpoch) {
		err = fmt.Errorf("%w: another gateway took it from here, and it is not closed yet", backend.ErrBusy)
	}
	if err != nil {
		h.Release()
		return nil, err
	}
	return h, nil
}

// Close releases the volume. Follow must have returned, and no command may use the handle any more.
func (p *Path) Close() {
	if h := p.handle.Swap(nil); h != nil {
		h.Release()
	}
}

// Handle returns nil in standby.
func (p *Path) Handle() *gateway.Handle { return p.handle.Load() }

// SetClients has the status of the volume show a number of sessions.
func (p *Path) SetClients(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clients = n
	if h := p.Handle(); h != nil {
		h.SetClients(n)
	}
}

// Lost reports that another gateway has taken the volume. It does not block, nor do Free and Wanted.
func (p *Path) Lost() { await.Wake(p.lost) }

// Free reports that no gateway has the volume.
func (p *Path) Free() { await.Wake(p.free) }

// Wanted reports that an initiator has sent a read or a write to the standby.
func (p *Path) Wanted() { await.Wake(p.wanted) }

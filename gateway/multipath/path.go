package multipath

import (
	"context"
	"log/slog"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/paths"
	"github.com/opencurve/curve-nbd/internal/waits"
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
type Path struct{ path *paths.Path }

// NewPath returns a path that is not open yet.
func NewPath(o Options) *Path {
	node := paths.NewNode(paths.NodeOptions{Gateway: o.Gateway, Shared: o.Shared, Log: o.Logger})
	return &Path{node.NewPath(paths.Options{Volume: o.Volume, ID: o.ID})}
}

// Volume looks the volume up. ErrNotFound also if another one has its name.
func (p *Path) Volume(ctx context.Context) (backend.VolumeInfo, error) { return p.path.Volume(ctx) }

// Open opens the volume. The path is in standby while that is busy: another gateway has it, or it is being rolled back.
func (p *Path) Open(ctx context.Context) (backend.VolumeInfo, error) {
	v, err := p.path.Describe(ctx)
	if err == nil {
		err = p.path.OpenNow(ctx)
	}
	return v, err
}

// IsLasting says whether a unit that could not be opened would fail in the same way at the next login.
func IsLasting(err error) bool { return paths.IsLasting(err) }

// Follow moves the path between active and standby until ctx ends.
func (p *Path) Follow(ctx context.Context, front Front) {
	p.path.Follow(ctx, &serialFront{front: front})
}

// Close releases the volume. Follow must have returned, and no command may use the handle any more.
func (p *Path) Close() { p.path.Close() }

// Handle returns nil in standby.
func (p *Path) Handle() *gateway.Handle {
	if p.path == nil {
		return nil
	}
	return p.path.Handle()
}

// SetClients has the status of the volume show a number of sessions.
func (p *Path) SetClients(n int) { p.path.SetClients(n) }

// Lost reports that another gateway has taken the volume. It does not block, nor do Free and Wanted.
func (p *Path) Lost() { p.path.Lost() }

// Free reports that no gateway has the volume.
func (p *Path) Free() { p.path.Free() }

// Wanted reports that an initiator has sent a read or a write to the standby.
func (p *Path) Wanted() { p.path.Wanted() }

// serialFront calls a Front one method at a time.
type serialFront struct {
	mu    waits.Mutex
	front Front
}

func (f *serialFront) do(call func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	call()
}

func (f *serialFront) Activate(ctx context.Context, h *gateway.Handle) (err error) {
	f.do(func() { err = f.front.Activate(ctx, h) })
	return err
}

func (f *serialFront) Deactivate(done func()) { f.do(func() { f.front.Deactivate(done) }) }
func (f *serialFront) Resized(size int64)     { f.do(func() { f.front.Resized(size) }) }
func (f *serialFront) Volatile() bool         { return true }

func (f *serialFront) Steered(s paths.State) {
	if s != paths.Moving { // an offer lasts while the volume is taken over
		f.do(func() { f.front.Offer(s == paths.Offered) })
	}
}

func (f *serialFront) Admit(context.Context, []byte) (paths.Guest, error) {
	return nil, backend.ErrNotSupported
}

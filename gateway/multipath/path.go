package multipath

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// Front is a unit as its protocol serves it.
type Front interface {
	// Activate gives it the volume. After an error it has not got it.
	Activate(ctx context.Context, h *gateway.Handle) error
	// Deactivate takes the volume away. It calls done, which does not block, after the last command on the handle.
	Deactivate(done func())
	// Steered gives each new state of the path, and Resized the size of the volume when that may have changed.
	Steered(State)
	Resized(size int64)
	// Admit makes the owner's side of a lane, from the hello that Path.Attach has got at another gateway.
	Admit(ctx context.Context, hello []byte) (RemoteSession, error)
	// Volatile says that hosts rely on a state of the unit that a move would lose.
	Volatile() bool
}

// Options of Node.NewPath.
type Options struct {
	Volume string
	ID     backend.VolumeID
	// ReadOnly says that no host can write through the path.
	ReadOnly bool
	// Spec lets NodeOptions.Open make the same unit at another gateway.
	Spec []byte
}

// Path is this gateway's way to a volume. Call Describe, run Follow, and then Close.
type Path struct {
	opts  Options
	node  *Node
	front Front
	log   *slog.Logger
	// found is the volume as it was before the first login. reads says that the path only reads it, without a lease.
	found backend.VolumeInfo
	reads bool
	order order
	// handle is set while the front end has it.
	handle atomic.Pointer[gateway.Handle]
	// relay has the memory for commands while there is no handle.
	relay         *gateway.Memory
	routing, told atomic.Pointer[routing]
	// broken is why the volume cannot be opened, if that will last.
	broken atomic.Pointer[error]
	// begin lets Follow make its first attempt.
	begin func()
	begun chan struct{}
	// rerouteDue wakes the goroutine that steers, and woken the one that waits for the volume.
	rerouteDue, woken chan struct{}
	stirs             atomic.Uint64
	free              atomic.Bool
	wanted            atomic.Pointer[time.Time]
	changed           waits.Broadcast
	releasing         sync.WaitGroup
	// released is that of the last tenure. Only Follow uses it.
	released chan struct{}

	mu        sync.Mutex // guards all below
	ownership *ownership
	// trying says that this gateway is opening the volume, and leaving that it is giving it to another.
	trying, leaving, offered, ended bool
	// expected is until when commands wait for an owner although none is in sight.
	expected time.Time
	// invited is the owner's request to take the volume.
	invited *offer
	// owner is the name that the metadata have for it.
	owner   string
	held    []*Call
	clients int
}

// NewPath returns a path that has not looked at its volume yet.
func (n *Node) NewPath(o Options) *Path {
	p := &Path{
		opts: o, node: n, log: n.Log.With("volume", o.Volume), relay: n.Gateway.RelayMemory(), trying: true,
		begun: make(chan struct{}), rerouteDue: make(chan struct{}, 1), woken: make(chan struct{}, 1),
		order: order{now: 1, floor: 1, keep: fewChanges},
	}
	p.begin = sync.OnceFunc(func() { close(p.begun) })
	p.routing.Store(&routing{since: time.Now(), over: make(chan struct{})})
	return p
}

var errReplaced = fmt.Errorf("%w: the volume of this logical unit was removed, another has its name: remove the unit and add it again", backend.ErrNotFound)

// Volume looks the volume up. ErrNotFound also if another one has its name.
func (p *Path) Volume(ctx context.Context) (backend.VolumeInfo, error) {
	return p.unlessReplaced(p.node.Gateway.Volume(ctx, p.opts.Volume))
}

func (p *Path) unlessReplaced(v backend.VolumeInfo, err error) (backend.VolumeInfo, error) {
	if err == nil && v.ID != p.opts.ID {
		err = errReplaced
	}
	return v, err
}

// Describe returns what a login needs to know of the volume. It makes one call to the metadata, and so names
// an owner whose lease has expired too.
func (p *Path) Describe(ctx context.Context) (_ backend.VolumeInfo, err error) {
	if p.found, err = p.unlessReplaced(p.node.Gateway.Self().Meta.Volume(ctx, p.opts.Volume)); err != nil {
		return p.found, fmt.Errorf("volume %q: %w", p.opts.Volume, err)
	}
	p.reads = p.node.Shared && (p.opts.ReadOnly || p.node.readOnly || p.found.State == backend.VolumeSnapshot)
	return p.found, nil
}

// IsLasting says whether a unit that could not be opened would fail in the same way at the next login.
func IsLasting(err error) bool {
	lasting := []error{backend.ErrNotFound, backend.ErrIO, backend.ErrChecksum, backend.ErrInvalid, backend.ErrNotSupported, backend.ErrDenied}
	return slices.ContainsFunc(lasting, func(kind error) bool { return errors.Is(err, kind) })
}

// Size returns a size of the volume that is no older than what any other path has reported, or an error if this gateway
// cannot know it. A host that gets an older one shrinks its disk.
func (p *Path) Size(ctx context.Context) (int64, error) {
	if w := p.routing.Load(); w.State == Forwarding {
		return ask[int64](ctx, w.link, askSize, p.opts.ID)
	} else if h := p.Handle(); h != nil {
		return h.Attachment().Size(ctx), nil
	}
	ctx, cancel := context.WithTimeout(ctx, p.node.times().Glance)
	defer cancel()
	v, err := p.Volume(ctx)
	return v.Size, err
}

// Handle returns the volume while the front end has it, and otherwise nil.
func (p *Path) Handle() *gateway.Handle { return p.handle.Load() }

// Owned is Handle, but returns nil on a path that only reads.
func (p *Path) Owned() *gateway.Handle {
	if p.reads {
		return nil
	}
	return p.Handle()
}

// LastResort says that hosts should prefer any other path, since this gateway refuses their writes.
func (p *Path) LastResort() bool {
	return p.reads && !p.opts.ReadOnly && p.found.State != backend.VolumeSnapshot
}

type lender interface {
	TryBufferFor(*volume.Limits, int64) *gateway.Buffer
	BufferFor(context.Context, *volume.Limits, int64) (*gateway.Buffer, error)
}

func (p *Path) memory() lender {
	if h := p.Handle(); h != nil {
		return h
	}
	return p.relay
}

// SetClients has the status of the volume show a number of sessions.
func (p *Path) SetClients(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clients = n
	if p.ownership != nil {
		p.ownership.handle.SetClients(n)
	}
}

// Lost reports that another gateway has taken the volume. It does not block, nor do Free and Wanted.
func (p *Path) Lost() {
	p.change(func() {
		if p.ownership != nil {
			p.ownership.end(errTaken)
		}
	})
}

// Free reports that no gateway has the volume.
func (p *Path) Free() {
	p.free.Store(true)
	waits.Wake(p.woken)
}

// Wanted reports that a host has sent a read or a write that this gateway can neither execute nor forward.
func (p *Path) Wanted() {
	p.wanted.Store(new(time.Now()))
	waits.Wake(p.woken)
}

// Group is the portal group of another gateway.
type Group struct {
	ID        uint16
	Optimized bool
}

// OtherGroups lists the portal groups of the other gateways. It does no IO.
func (p *Path) OtherGroups() (all []Group) {
	p.mu.Lock()
	owner := p.owner
	p.mu.Unlock()
	if p.Owned() != nil {
		owner = ""
	}
	others := p.node.Portals.others()
	// A gateway before version 0.5.0 announces no name, and is taken for the owner if it is the only other one.
	for _, r := range others {
		owns := owner != "" && (r.Gateway == owner || r.Gateway == "" && len(others) == 1)
		all = append(all, Group{r.Group, owns || p.reads && !p.LastResort()})
	}
	return all
}

// Close releases the volume. Follow must have returned, and no command may use the handle any more.
func (p *Path) Close() {
	if h := p.handle.Swap(nil); h != nil {
		h.Release()
	}
	p.releasing.Wait()
}

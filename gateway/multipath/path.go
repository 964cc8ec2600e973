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

// Front is the protocol's side of a unit: an iSCSI logical unit or an NVMe namespace.
type Front interface {
	// Activate gives the volume to the front end. After an error, the front end must not use the handle.
	Activate(ctx context.Context, h *gateway.Handle) error
	// Deactivate takes the volume away. The front end calls done after the last command on the handle. done does not
	// block.
	Deactivate(done func())
	// Steered reports each new state of the path.
	Steered(State)
	// Resized reports the size of the volume whenever it may have changed.
	Resized(size int64)
	// Admit creates the owner's side of a lane. hello is what Path.Attach was given at the session's gateway.
	Admit(ctx context.Context, hello []byte) (RemoteSession, error)
	// Volatile reports whether hosts rely on state of the unit that a move would lose.
	Volatile() bool
}

// Options configures Node.NewPath.
type Options struct {
	Volume string
	ID     backend.VolumeID
	// ReadOnly says that no host can write through the path.
	ReadOnly bool
	// Spec lets NodeOptions.Open make the same unit at another gateway.
	Spec []byte
}

// Path is this gateway's access to the volume of one unit. Call Describe, run Follow, and then call Close.
type Path struct {
	opts  Options
	node  *Node
	front Front
	log   *slog.Logger
	// found is the volume as Describe has seen it, before the first login. It is constant afterwards, and so is reads.
	found backend.VolumeInfo
	// reads says that the path only reads the volume. It takes no lease and forwards nothing.
	reads bool
	order order
	// handle is set while the front end has the volume.
	handle atomic.Pointer[gateway.Handle]
	// relay has the memory for commands while there is no handle.
	relay *gateway.Memory
	// routing is the present routing. It is never nil, and is replaced only under mu. told is the last routing that
	// Front.Steered has reported.
	routing, told atomic.Pointer[routing]
	// broken is the error of the last attempt to open the volume if IsLasting holds for it, and otherwise nil.
	broken atomic.Pointer[error]
	// begin closes begun, which lets Follow make its first attempt to open the volume. It may be called repeatedly.
	begin func()
	begun chan struct{}
	// rerouteDue wakes steer, and woken wakes awaitOpenReason.
	rerouteDue, woken chan struct{}
	// reroutes counts the reroutes and the changes of routing. hold uses it to detect a wake-up that it has missed.
	reroutes atomic.Uint64
	// free says that Free was called since the last attempt to open the volume.
	free atomic.Bool
	// wanted is the time of the last call of Wanted, or nil.
	wanted atomic.Pointer[time.Time]
	// changed wakes after each pass of steer, and when a lane gets a permit or a counterpart at the owner.
	changed waits.Broadcast
	// releasing tracks the clean-up that runs in the background. Close waits for it.
	releasing sync.WaitGroup
	// released is ownership.released of the last ownership, or nil. Only the goroutine of Follow uses it.
	released chan struct{}

	mu sync.Mutex // guards all below
	// ownership is nil while this gateway does not have the volume open.
	ownership *ownership
	// trying says that this gateway is opening the volume or has yet to try, and leaving that it is handing the volume
	// over. offered says that the owner is silent, so a host's command may take the volume over. ended says that steer
	// has stopped, so no call can be held.
	trying, leaving, ownerSilent, ended bool
	// expected is the time until which commands are held for a next owner, even if no gateway claims the unit.
	expected time.Time
	// invited is the owner's offer that this gateway has accepted and not yet carried out, or nil.
	invited *offer
	// owner is the name of the volume's owner, as last read from the metadata.
	owner string
	// held has the calls that wait for the next pass of steer.
	held []*Call
	// clients is the number from SetClients.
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

// Volume looks the volume up. It also returns ErrNotFound if a different volume now has that name.
func (p *Path) Volume(ctx context.Context) (backend.VolumeInfo, error) {
	return p.unlessReplaced(p.node.Gateway.Volume(ctx, p.opts.Volume))
}

func (p *Path) unlessReplaced(v backend.VolumeInfo, err error) (backend.VolumeInfo, error) {
	if err == nil && v.ID != p.opts.ID {
		err = errReplaced
	}
	return v, err
}

// Describe returns what a login needs to know about the volume. It makes only one call to the metadata, so the result
// may name an owner whose lease has expired.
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

// Size returns a size of the volume that is at least as recent as any that another path has reported, or an error if
// this gateway cannot find that out. A stale size would make the host shrink its disk.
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

// SetClients sets the number of sessions that the status of the volume shows.
func (p *Path) SetClients(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clients = n
	if p.ownership != nil {
		p.ownership.handle.SetClients(n)
	}
}

// Lost tells the path that another gateway has taken the volume. Like Free and Wanted, it does not block.
func (p *Path) Lost() {
	p.change(func() {
		if p.ownership != nil {
			p.ownership.end(errTaken)
		}
	})
}

// Free tells the path that no gateway has the volume.
func (p *Path) Free() {
	p.free.Store(true)
	waits.Wake(p.woken)
}

// Wanted tells the path that a host has sent a command that this gateway can neither execute nor forward. If the owner
// is silent, this triggers a takeover.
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
	// A gateway older than version 0.5.0 announces no name. It counts as the owner if it is the only other gateway.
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

package target

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// namespace is a volume as all controllers of this gateway share it. It is a multipath.Unit and a multipath.Front.
type namespace struct {
	*multipath.Path
	blockSize int64
	size      atomic.Int64
	medium    atomic.Pointer[medium] // nil in standby
	// offered says that the standby reports itself as usable.
	offered atomic.Bool
	order   order
	reserve *volume.Limits
	// watchers has a key for each *attachment.
	watchers sync.Map

	stop      context.CancelFunc
	following sync.WaitGroup
}

func (s *Server) newNamespace(u registry.Unit) *namespace {
	o := multipath.Options{Gateway: s.gateway, Volume: u.Volume, ID: u.ID, Shared: s.opts.Shared != nil, Logger: s.opts.Logger}
	return &namespace{Path: multipath.NewPath(o), reserve: volume.NewLimits(s.reserve, namespaceReserve, namespaceReserve)}
}

func (n *namespace) Start(ctx context.Context) error {
	v, err := n.Open(ctx)
	if err != nil {
		return err
	}
	n.blockSize = v.Geometry.BlockSize
	n.size.Store(v.Size)
	if h := n.Handle(); h != nil {
		n.medium.Store(newMedium(h))
	}
	ctx, n.stop = context.WithCancel(context.Background())
	n.following.Go(func() { n.Follow(ctx, n) })
	return nil
}

func (n *namespace) End() {
	n.stop()
	n.following.Wait()
	unused := make(chan struct{})
	n.Deactivate(func() { close(unused) })
	<-unused
	n.Close()
}

func (n *namespace) Activate(_ context.Context, h *gateway.Handle) error {
	n.Resized(h.Info().Size)
	n.medium.Store(newMedium(h))
	n.offered.Store(false)
	n.announceAccess()
	return nil
}

func (n *namespace) Deactivate(done func()) {
	m := n.medium.Swap(nil)
	if m == nil {
		done()
		return
	}
	n.announceAccess()
	m.unused = done
	m.release()
}

func (n *namespace) Offer(usable bool) {
	if n.offered.Swap(usable) != usable {
		n.announceAccess()
	}
}

func (n *namespace) Resized(size int64) {
	for grown := false; !grown; { // commands call this too, through catchUp
		old := n.size.Load()
		if size <= old {
			return
		}
		grown = n.size.CompareAndSwap(old, size)
	}
	for key := range n.watchers.Range {
		a := key.(*attachment)
		a.controller.events.raiseChanged(a.id())
	}
}

// catchUp takes in a growth that the gateway knows of, but that the path has not passed on yet.
func (n *namespace) catchUp() {
	if m := n.acquire(); m != nil {
		defer m.release()
		n.Resized(m.Info().Size)
	}
}

func (n *namespace) announceAccess() {
	for a := range n.watchers.Range {
		a.(*attachment).controller.events.raise(accessChanged)
	}
}

func (n *namespace) access() wire.ANAState {
	switch {
	case n.medium.Load() != nil:
		return wire.ANAOptimized
	case n.offered.Load():
		return wire.ANANonOptimized
	}
	return wire.ANAInaccessible
}

// acquire returns the medium for one command, which must release it. It returns nil in standby.
func (n *namespace) acquire() *medium {
	for {
		m := n.medium.Load()
		if m == nil {
			return nil
		}
		if users := m.users.Load(); users > 0 && m.users.CompareAndSwap(users, users+1) {
			return m
		}
	}
}

// turnedTo notes that a host has sent a command to the standby. The offer ends, so that the host waits for the
// takeover instead of repeating its commands without a pause.
func (n *namespace) turnedTo() {
	n.Offer(false)
	n.Wanted()
}

// medium is the handle of an active namespace.
type medium struct {
	*gateway.Handle
	// users counts the commands on it, and the namespace itself. unused is called after the last one.
	users  atomic.Int64
	unused func()
}

func newMedium(h *gateway.Handle) *medium {
	m := &medium{Handle: h}
	m.users.Store(1)
	return m
}

func (m *medium) release() {
	if m.users.Add(-1) == 0 {
		m.unused()
	}
}

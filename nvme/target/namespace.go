package target

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// namespace is a volume that all controllers of this gateway share. It is a unit of a multipath.Table, and implements
// multipath.Front.
type namespace struct {
	*multipath.Path
	server    *Server
	blockSize int64
	size      atomic.Int64
	medium    atomic.Pointer[medium] // nil unless this gateway serves the volume
	reserve   *volume.Limits
	// watchers has a key for each *attachment.
	watchers sync.Map

	stop      context.CancelFunc
	following sync.WaitGroup
}

func (s *Server) acquireNamespace(ctx context.Context, u registry.Unit) (*namespace, error) {
	return s.namespaces.Acquire(ctx, u.ID, func() *namespace {
		spec, _ := json.Marshal(u) // it has only text and numbers
		path := s.node.NewPath(multipath.Options{Volume: u.Volume, ID: u.ID, Spec: spec})
		return &namespace{Path: path, server: s, reserve: volume.NewLimits(s.reserve, namespaceReserve, namespaceReserve)}
	})
}

// openNamespace implements multipath.NodeOptions.Open.
func (s *Server) openNamespace(ctx context.Context, spec []byte) (*multipath.Path, func(), error) {
	var u registry.Unit
	if err := json.Unmarshal(spec, &u); err != nil {
		return nil, nil, err
	}
	n, err := s.acquireNamespace(ctx, u)
	if err != nil {
		return nil, nil, err
	}
	return n.Path, func() { s.namespaces.Release(u.ID) }, nil
}

func (n *namespace) Start(ctx context.Context) error {
	v, err := n.Describe(ctx)
	if err != nil {
		return err
	}
	n.blockSize = v.Geometry.BlockSize
	n.size.Store(v.Size)
	ctx, n.stop = context.WithCancel(context.Background())
	n.following.Go(func() { n.Follow(ctx, n) })
	return nil
}

// End closes the volume in the background, so that the next host need not wait for it.
func (n *namespace) End() {
	n.stop()
	n.server.background.Go(n.close)
}

func (n *namespace) close() {
	n.following.Wait()
	unused := make(chan struct{})
	n.Deactivate(func() { close(unused) })
	<-unused
	n.Close()
}

func (n *namespace) Activate(_ context.Context, h *gateway.Handle) error {
	n.Resized(h.Info().Size)
	n.medium.Store(newMedium(h))
	return nil
}

func (n *namespace) Deactivate(done func()) {
	m := n.medium.Swap(nil)
	if m == nil {
		done()
		return
	}
	m.unused = done
	m.release()
}

func (n *namespace) Volatile() bool { return false }

// Steered tells the hosts of every new state, since they may have read any of the states in between.
func (n *namespace) Steered(multipath.State) {
	for key := range n.watchers.Range {
		a := key.(*attachment)
		a.controller.events.raise(accessChanged)
		if a.unsized.Load() {
			a.controller.events.raiseChanged(a.id())
		}
	}
}

func (n *namespace) Resized(size int64) {
	for grown := false; !grown; { // commands call this too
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

// endsBefore reports whether offset is beyond the end of the volume. It returns false if this gateway does not own the
// volume, and so cannot know.
func (n *namespace) endsBefore(offset int64) bool {
	if offset <= n.size.Load() {
		return false
	}
	m := n.acquire()
	if m == nil {
		return false
	}
	defer m.release()
	n.Resized(m.Info().Size) // the path may not have passed a growth on yet
	return offset > n.size.Load()
}

// access returns the ANA state of the namespace. It is inaccessible while the volume is slow to open. The host then
// queues its IO without a timeout, instead of resetting the controller, which would pause the other namespaces too.
func (n *namespace) access() wire.ANAState {
	switch s := n.State(); {
	case s == multipath.Owning && !n.LastResort():
		return wire.ANAOptimized
	case s == multipath.Opening || s == multipath.Stalled || s == multipath.Standby:
		return wire.ANAInaccessible
	}
	return wire.ANANonOptimized
}

// acquire returns the medium for one command, which must release it. It returns nil unless this gateway serves the
// volume.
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

// medium is the handle of an active namespace.
type medium struct {
	*gateway.Handle
	// users counts the commands on the medium, plus one while the namespace has it. unused is called when the count
	// reaches 0.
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

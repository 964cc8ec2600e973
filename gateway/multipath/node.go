package multipath

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// NodeOptions configures NewNode. Only Gateway and Log are required.
type NodeOptions struct {
	Gateway *gateway.Gateway
	// Shared says that other gateways may serve the same volumes.
	Shared bool
	// Mesh links the node to those gateways, and requires Protocol, Portals and Open. Without a Mesh, the units that
	// other gateways own are in standby here.
	Mesh     *Mesh
	Protocol string
	Portals  *Portals
	// Open opens the unit that an Options.Spec describes, as a session would, and keeps it open until release is called.
	Open func(ctx context.Context, spec []byte) (_ *Path, release func(), _ error)
	Log  *slog.Logger
}

// Node has the paths of one protocol at this gateway.
type Node struct {
	NodeOptions
	traits   backend.Traits
	readOnly bool
	// peers has the other gateways. Only followPeers replaces the slice, which is never modified.
	peers   atomic.Pointer[[]*peer]
	life    context.Context
	stop    context.CancelFunc
	running waits.Group
	// spreading says that a move for balance is under way. Only one runs at a time.
	spreading atomic.Bool
	// changed wakes when version grows.
	changed waits.Broadcast

	mu    sync.Mutex // guards all below; taken after Path.mu
	paths map[backend.VolumeID]*Path
	// claims is what this gateway announces to its peers. Invariant: no claim is the zero value.
	claims map[backend.VolumeID]claim
	// version grows whenever claims or Mesh.draining changes.
	version uint64
}

// NewNode returns a node without paths. If o.Portals is set, the caller must call Start and Close.
func NewNode(o NodeOptions) *Node {
	n := &Node{
		NodeOptions: o, traits: o.Gateway.Traits(), readOnly: o.Gateway.Self().ReadOnly,
		paths: map[backend.VolumeID]*Path{}, claims: map[backend.VolumeID]claim{}, version: 1,
	}
	n.peers.Store(new([]*peer))
	n.life, n.stop = context.WithCancel(context.Background())
	return n
}

// Start announces the portals, and joins the other gateways.
func (n *Node) Start() {
	if m := n.Mesh; m != nil {
		n.Portals.gateway = portalRecord{Gateway: m.Name, Host: m.Host, Forward: m.Addresses}
		m.nodes.Store(n.Protocol, n)
		// Dial the peers only after the record is stored, because they look it up when this gateway greets them.
		n.Portals.announced = sync.OnceFunc(func() { n.running.Go(func() { n.followPeers(n.life) }) })
		n.running.Go(func() { n.reviewUnits(n.life) })
	}
	n.Portals.gateway.ReadOnly = n.readOnly
	n.running.Go(func() { n.Portals.Announce(n.life) })
}

// Stop withdraws the portals and ends all links, without waiting.
func (n *Node) Stop() { n.running.End(n.stop) }

// Close is Stop, and waits for the commands that other gateways have forwarded.
func (n *Node) Close() {
	n.Stop()
	n.running.Wait()
}

func (n *Node) times() timing.Gateway { return timing.Of(n.Gateway.Self().Meta).Gateway() }

func (n *Node) isOther(owner string) bool { return owner != "" && owner != n.Gateway.Self().Name }

func (n *Node) allPeers() []*peer { return *n.peers.Load() }

func (n *Node) peerNamed(name string) *peer {
	for _, p := range n.allPeers() {
		if p.name == name {
			return p
		}
	}
	return nil
}

// register makes p the path that other gateways see for its volume. It replaces an earlier path for the same volume,
// which may still be closing. A path that only reads is not registered.
func (n *Node) register(p *Path) (undo func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !p.reads {
		n.paths[p.opts.ID] = p
	}
	return func() {
		n.publish(p, claim{})
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.paths[p.opts.ID] == p {
			delete(n.paths, p.opts.ID)
		}
	}
}

func (n *Node) allPaths() []*Path {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Collect(maps.Values(n.paths))
}

func (n *Node) rerouteAll() {
	for _, p := range n.allPaths() {
		p.reconsider()
	}
}

// reconsider makes a path react to a change at another gateway: it chooses its routing again, and checks whether it may
// open the volume.
func (p *Path) reconsider() {
	p.reroute()
	waits.Wake(p.woken)
}

var errNotServed = errors.New("the unit is not served here")

// serving returns the path and the ownership of a unit that this gateway serves, or errNotServed.
func (n *Node) serving(id backend.VolumeID) (*Path, *ownership, error) {
	n.mu.Lock()
	p := n.paths[id]
	n.mu.Unlock()
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.isServingLocked() {
			return p, p.ownership, nil
		}
	}
	return nil, nil, errNotServed
}

// publish announces a path's claim to the peers, if it has changed. The zero claim withdraws it.
func (n *Node) publish(p *Path, c claim) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if id := p.opts.ID; n.paths[id] == p && n.claims[id] != c {
		n.claims[id] = c
		if c == (claim{}) {
			delete(n.claims, id)
		}
		n.announceLocked()
	}
}

func (n *Node) announceLocked() {
	n.version++
	n.changed.Wake()
}

func (n *Node) units() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.claims)
}

// status serves askStatus. It returns as soon as the version differs from known, or when a heartbeat is due.
func (n *Node) status(ctx context.Context, known uint64) (s status, _ error) {
	ctx, cancel := context.WithTimeout(ctx, backend.MultipathHeartbeat)
	defer cancel()
	_ = n.changed.Until(ctx, func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		s.Version = n.version
		if s.Version != known {
			s.Draining, s.Claims = n.Mesh.draining.Load() || n.readOnly, maps.Clone(n.claims)
		}
		return s.Version != known
	})
	return s, nil
}

// strandedAfter is how long a path must be in standby to count as a problem. A failover or the restart of a gateway
// takes less time.
const strandedAfter = 15 * time.Second

// Troubles reports a portal group that another gateway also uses, and paths that have hosts but stay in standby. It does
// no IO.
func (n *Node) Troubles() []backend.Trouble {
	all := n.Portals.Troubles("--" + n.Protocol + "-portal-group")
	for _, p := range n.allPaths() {
		w, lanes := p.routing.Load(), p.order.lanes()
		p.mu.Lock()
		owner := p.owner
		p.mu.Unlock()
		if w.State != Standby || time.Since(w.since) < strandedAfter || len(lanes) == 0 || !n.isOther(owner) {
			continue
		}
		host := slices.MinFunc(lanes, func(a, b *Lane) int { return cmp.Compare(a.host, b.host) }).host
		found := problem.New(problem.PathStandby, problem.Volume.Named(p.opts.Volume), "the path of host %q to volume %q is in standby here, since %q has the volume", host, p.opts.Volume, owner)
		all = append(all, backend.TroubleOf(found.Explained("a host that reaches only this gateway waits", n.cureFor(owner)), w.since))
	}
	return all
}

func (n *Node) cureFor(owner string) string {
	for _, p := range n.allPeers() {
		if err := p.lastState.Load().err; err != nil && (p.name == owner || n.traits.OtherWriters) {
			return fmt.Sprintf("let this gateway reach %.200q, which fails with: %v", p.addresses, err)
		}
	}
	return "stop the volume's other clients there, or run both gateways with version 0.5.0 or later and without --forward-listen off"
}

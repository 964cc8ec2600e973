package raftnet

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// instant is a time in nanoseconds since the Net started, by the monotonic clock; 0 is long ago, and stands for "not
// yet".
type instant int64

// never is later than every other instant.
const never = instant(math.MaxInt64)

func (t instant) add(d time.Duration) instant { return t + instant(d) }

// Net has the links of one chunkserver.
type Net struct {
	opts Options
	// pings numbers the pings to all peers. A ping gets its number before it is sent.
	pings atomic.Uint64
	// times has the timeouts that Options does not set.
	times       timing.Raft
	incarnation uint64
	cluster     uint64
	base        time.Time
	stoppedFor  func() time.Duration // see InstrumentClock
	stats       stats
	activity    activity

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	clock  scheduler
	// inbounds is a pool of *inbound.
	inbounds sync.Pool

	// mu guards the fields below. groups and peers are replaced as a whole, so that readers need no
	// lock.
	mu     sync.Mutex
	closed bool
	// handshakes has the connections in a handshake, so that Close can close them.
	handshakes map[net.Conn]struct{}
	groups     atomic.Pointer[map[backend.CopysetID]*Group]
	peers      atomic.Pointer[map[backend.ServerID]*peer]
}

// Start accepts connections on the listener, and keeps links to the peers.
func Start(o Options) (*Net, error) {
	if err := o.setDefaults(); err != nil {
		return nil, err
	}
	n := &Net{
		opts: o, times: o.scale().Copyset(), incarnation: newIncarnation(), cluster: clusterHash(o.Cluster),
		handshakes: map[net.Conn]struct{}{},
	}
	if InstrumentClock != nil {
		n.stoppedFor = InstrumentClock(o.Logger)
	}
	// One second ago, so that an instant shortly before now is still positive.
	n.base = time.Now().Add(-time.Second - n.stopped())
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.groups.Store(&map[backend.CopysetID]*Group{})
	n.peers.Store(&map[backend.ServerID]*peer{})
	n.clock.wake = make(chan struct{}, 1)
	n.wg.Go(n.accept)
	if o.Rest > 0 {
		n.wg.Go(n.maintainPauses)
	}
	n.wg.Go(func() { n.clock.run(n) })
	return n, nil
}

// InstrumentClock, unless nil, returns a function that says for how long the clock of the process with this log has
// stood still. Only the simulation sets it.
var InstrumentClock func(*slog.Logger) func() time.Duration

func (n *Net) stopped() time.Duration {
	if !planted.On || n.stoppedFor == nil {
		return 0
	}
	return n.stoppedFor()
}

func (n *Net) now() instant { return instant(time.Since(n.base) - n.stopped()) }

func (n *Net) time(t instant) time.Time { return n.base.Add(time.Duration(t) + n.stopped()) }

// SetAddresses replaces the address book, which has the peer address of each chunkserver.
func (n *Net) SetAddresses(book map[backend.ServerID]string) {
	for id, address := range book {
		if p := n.addPeer(id); p != nil {
			p.setAddress(address)
		}
	}
	for id, p := range *n.peers.Load() {
		if _, ok := book[id]; !ok {
			p.setAddress("")
		}
	}
}

// peer returns a known chunkserver, or nil.
func (n *Net) peer(id backend.ServerID) *peer { return (*n.peers.Load())[id] }

// addPeer returns the peer with that id, and adds it if it is new. It returns nil for this
// chunkserver itself, and if there are too many.
func (n *Net) addPeer(id backend.ServerID) *peer {
	if id == 0 || id == n.opts.Self {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	old := *n.peers.Load()
	if p := old[id]; p != nil {
		return p
	}
	if n.closed || len(old) >= maxPeers {
		return nil
	}
	p := newPeer(n, id)
	peers := maps.Clone(old)
	peers[id] = p
	n.peers.Store(&peers)
	return p
}

// Group adds a copyset to the net. gate may be nil if the log is always durable. If the copyset has
// a Group already, that one is closed.
func (n *Net) Group(id backend.CopysetID, gate Gate) *Group {
	g := newGroup(n, id, gate)
	n.mu.Lock()
	old := (*n.groups.Load())[id]
	closed := n.closed
	if !closed {
		n.setGroupLocked(id, g)
		n.wg.Go(g.respond)
	}
	n.mu.Unlock()
	if old != nil {
		old.shut()
	}
	if closed {
		g.shut()
	}
	return g
}

// setGroupLocked sets the Group of a copyset, or removes it if g is nil.
func (n *Net) setGroupLocked(id backend.CopysetID, g *Group) {
	groups := maps.Clone(*n.groups.Load())
	groups[id] = g
	if g == nil {
		delete(groups, id)
	}
	n.groups.Store(&groups)
}

// removeGroup removes g, unless another Group has replaced it.
func (n *Net) removeGroup(g *Group) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if (*n.groups.Load())[g.id] == g {
		n.setGroupLocked(g.id, nil)
	}
}

// Close ends all links and waits for the goroutines. It ends the leases first: once the listener is
// closed, peers count this process as dead.
func (n *Net) Close() error {
	n.mu.Lock()
	if n.closed {
		n.mu.Unlock()
		return nil
	}
	n.closed = true
	n.mu.Unlock()
	for _, g := range *n.groups.Load() {
		g.shut()
	}
	n.cancel()
	err := n.opts.Listener.Close()
	n.mu.Lock()
	for conn := range n.handshakes {
		conn.Close()
	}
	n.mu.Unlock()
	for _, p := range *n.peers.Load() {
		p.breakLinks(context.Canceled)
	}
	n.wg.Wait()
	return err
}

// accept serves the listener.
func (n *Net) accept() {
	limit, accepted := make(chan struct{}, maxHandshakes), uint64(0)
	complain := func(err error) {
		if n.ctx.Err() == nil {
			n.opts.Logger.Error("raft links: accept", "err", err)
		}
	}
	complain(socket.AcceptEach(n.opts.Listener, complain, func(conn net.Conn) {
		accepted++
		serial := accepted
		select {
		case limit <- struct{}{}:
			n.wg.Go(func() { n.serve(conn, serial, func() { <-limit }) })
		default:
			conn.Close()
		}
	}))
}

// maxHandshakes bounds the connections that have not said who they are.
const maxHandshakes = 128

// beginHandshake registers a connection. It returns false if the Net is closed.
func (n *Net) beginHandshake(conn net.Conn) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return false
	}
	n.handshakes[conn] = struct{}{}
	return true
}

func (n *Net) endHandshake(conn net.Conn) {
	n.mu.Lock()
	delete(n.handshakes, conn)
	n.mu.Unlock()
}

// serve handles an inbound connection. It calls shaken after the handshake.
func (n *Net) serve(conn net.Conn, serial uint64, shaken func()) {
	defer conn.Close()
	if !n.beginHandshake(conn) {
		shaken()
		return
	}
	h, err := n.answerHello(conn)
	p := n.addPeer(h.from)
	if err == nil && p == nil {
		err = fmt.Errorf("%w: more than %d peers, or a link from itself", backend.ErrInvalid, maxPeers)
	}
	shaken()
	if err != nil {
		n.endHandshake(conn)
		n.opts.Logger.Debug("raft links: refused", "from", conn.RemoteAddr(), "err", err)
		return
	}
	l := newLink(conn, h.kind, h)
	l.serial = serial
	attached := p.attachInbound(l)
	n.endHandshake(conn)
	if attached && n.ctx.Err() == nil {
		n.wg.Go(l.write)
		in := inboundLink{net: n, peer: p, link: l}
		idle := time.Duration(0)
		if h.kind == kindControl {
			idle = idleTimeout
		}
		err = l.read(idle, in.handle)
		l.close(err)
	}
	l.close(errLinkClosed)
	p.detachInbound(l)
}

// answerHello is the handshake on the accepting side.
func (n *Net) answerHello(conn net.Conn) (hello, error) {
	conn.SetDeadline(time.Now().Add(n.times.Step))
	h, err := readHello(conn)
	if err != nil {
		return hello{}, err
	}
	mine := hello{version: wireVersion, kind: h.kind, from: n.opts.Self, to: h.from, incarnation: n.incarnation, cluster: n.cluster}
	if h.to != n.opts.Self || h.cluster != n.cluster || h.from == n.opts.Self {
		mine.verdict = verdictWrong
		err = fmt.Errorf("%w: link from %v to %v of cluster %#x, this is %v of %#x", backend.ErrInvalid, h.from, h.to, h.cluster, n.opts.Self, n.cluster)
	} else if err = backend.CheckChunkserver(conn.RemoteAddr(), n.opts.UUID(h.from)); err != nil {
		mine.verdict = verdictWrong
	} else if p := n.peer(h.from); p != nil && p.hasTwin(h.incarnation) {
		mine.verdict = verdictTwin
		err = fmt.Errorf("%w: link from a second process that says it is %v", backend.ErrBusy, h.from)
	}
	b := mine.encode()
	if _, werr := conn.Write(b[:]); err == nil {
		err = werr
	}
	conn.SetDeadline(time.Time{})
	return h, err
}

func readHello(conn net.Conn) (hello, error) {
	var b [helloBytes]byte
	if _, err := io.ReadFull(conn, b[:]); err != nil {
		return hello{}, err
	}
	return decodeHello(b[:])
}

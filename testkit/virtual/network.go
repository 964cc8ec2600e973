package virtual

// This file has a network in memory whose waits are all channels and timers, so that it runs in the virtual
// time of testing/synctest. Only tests import it.
//
// Connections behave like TCP: bytes arrive in order after a latency, a blocked path delays them until it is
// healed, and an address without a listener refuses connections. Writes never block.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"time"
)

// Network connects hosts, which are named by the host part of their addresses.
type Network struct {
	// mu guards the whole network with its processes and connections.
	mu        sync.Mutex
	rnd       *rand.Rand
	listeners map[string]*listener
	conns     map[*conn]struct{}
	// blocked counts the blocks of each path. off has the hosts without power.
	blocked map[path]int
	off     map[string]bool
	// rejected counts the firewalls that refuse the connections of each path.
	rejected map[path]int
	// congested has the hosts to which bytes travel slowly.
	congested map[string]Congestion
	// healed is closed and replaced whenever a path may have opened.
	healed chan struct{}
}

type path struct{ from, to string }

// The latency of a write is random between these bounds.
const (
	minLatency = 50 * time.Microsecond
	maxLatency = 500 * time.Microsecond
)

// NewNetwork returns a network without faults. The seed chooses the latencies.
func NewNetwork(seed uint64) *Network {
	return &Network{
		rnd: rand.New(rand.NewPCG(seed, 0)), listeners: map[string]*listener{}, conns: map[*conn]struct{}{},
		blocked: map[path]int{}, rejected: map[path]int{}, off: map[string]bool{}, congested: map[string]Congestion{}, healed: make(chan struct{}),
	}
}

// Block holds back all bytes from one host to another until heal is called. Blocks may overlap.
func (n *Network) Block(from, to string) (heal func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.blocked[path{from, to}]++
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.blocked[path{from, to}]--
		n.healLocked()
	}
}

// Reject is a firewall on the host from. It resets that host's connections with the host to, and refuses new ones, until heal
// is called. So the other host looks dead, and itself hears only silence.
func (n *Network) Reject(from, to string) (heal func()) {
	unblock := n.Block(from, to)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rejected[path{from, to}]++
	for c := range n.conns {
		if c.owner.host == from && c.peer.owner.host == to {
			c.in, c.peer.in = nil, nil
			c.endLocked()
			c.peer.endLocked()
		}
	}
	return func() {
		n.mu.Lock()
		n.rejected[path{from, to}]--
		n.mu.Unlock()
		unblock()
	}
}

// Congestion is a link with a full queue: all bytes are late, and each connection gets a small share of the bandwidth.
type Congestion struct{ Delay, PerByte time.Duration }

// Congest slows down what a host receives, until heal is called.
func (n *Network) Congest(host string, by Congestion) (heal func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.congested[host] = by
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.congested, host)
		for c := range n.conns {
			for i := 0; i < len(c.in) && c.owner.host == host; i++ {
				c.in[i].arrives = time.Now()
			}
		}
		n.healLocked()
	}
}

// Reset breaks all connections of a host, and loses the bytes in flight.
func (n *Network) Reset(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if c.owner.host == host {
			c.in, c.peer.in = nil, nil
			c.endLocked()
			c.peer.endLocked()
		}
	}
}

// Reachable says whether bytes get from one host to another and back.
func (n *Network) Reachable(a, b string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.openLocked(a, b) && n.openLocked(b, a)
}

func (n *Network) openLocked(from, to string) bool {
	return n.blocked[path{from, to}] == 0 && !n.off[from] && !n.off[to]
}

func (n *Network) healLocked() {
	close(n.healed)
	n.healed = make(chan struct{})
	for c := range n.conns {
		c.wakeLocked()
	}
}

// Process owns listeners and connections on a host.
type Process struct {
	net  *Network
	host string
	dead bool
}

// Start starts a process, and gives its host power.
func (n *Network) Start(host string) *Process {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.off[host] {
		delete(n.off, host)
		n.healLocked()
	}
	return &Process{net: n, host: host}
}

// Kill closes the listeners and connections of the process, as its kernel would.
func (p *Process) Kill() {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	p.killLocked()
}

// CutPower is Kill, but the bytes in flight are lost, and the peers notice nothing before the next Start on
// this host.
func (p *Process) CutPower() {
	n := p.net
	n.mu.Lock()
	defer n.mu.Unlock()
	n.off[p.host] = true
	for c := range n.conns {
		if c.owner == p {
			c.peer.in = nil
		}
	}
	p.killLocked()
}

func (p *Process) killLocked() {
	p.dead = true
	for _, l := range p.net.listeners {
		if l.owner == p {
			l.closeLocked()
		}
	}
	for c := range p.net.conns {
		if c.owner == p {
			c.closeLocked()
		}
	}
}

// Listen listens at a port of the process's host. It replaces a listener that is there. The goroutines of a dead
// process run on for a while, and get a closed listener.
func (p *Process) Listen(port int) net.Listener {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	l := &listener{owner: p, address: address(fmt.Sprintf("%s:%d", p.host, port)), backlog: make(chan *conn, 128), closed: make(chan struct{})}
	if p.dead {
		close(l.closed)
	} else {
		p.net.listeners[string(l.address)] = l
	}
	return l
}

// Dial connects to HOST:PORT. It waits while the path is blocked.
func (p *Process) Dial(ctx context.Context, to string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(to)
	if err != nil {
		return nil, err
	}
	n := p.net
	time.Sleep(2 * minLatency)
	n.mu.Lock()
	defer n.mu.Unlock()
	rejected := func() bool { return n.rejected[path{p.host, host}] > 0 }
	for !p.dead && !rejected() && !(n.openLocked(p.host, host) && n.openLocked(host, p.host)) {
		healed := n.healed
		n.mu.Unlock()
		select {
		case <-healed:
		case <-ctx.Done():
		}
		n.mu.Lock()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	if p.dead {
		return nil, net.ErrClosed
	}
	l := n.listeners[to]
	if l == nil || rejected() || len(l.backlog) == cap(l.backlog) {
		return nil, fmt.Errorf("dial %s: %w", to, syscall.ECONNREFUSED)
	}
	near, far := p.newConnLocked(address(p.host+":0")), l.owner.newConnLocked(l.address)
	near.peer, far.peer = far, near
	l.backlog <- far
	return near, nil
}

type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }

type listener struct {
	owner   *Process
	address address
	backlog chan *conn
	closed  chan struct{}
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.owner.net.mu.Lock()
	defer l.owner.net.mu.Unlock()
	l.closeLocked()
	return nil
}

func (l *listener) closeLocked() {
	if listeners := l.owner.net.listeners; listeners[string(l.address)] == l {
		delete(listeners, string(l.address))
		close(l.closed)
	}
}

package raftnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// peer is another chunkserver. Two goroutines keep a link each to it and read the answers; another
// one sends pings. Each link from the peer has goroutines of its own.
type peer struct {
	net *Net
	id  backend.ServerID
	// header is the RPCHeader for the peer's requests to the local raft.
	header raft.RPCHeader
	// heard is when the last message from it arrived.
	heard     atomic.Int64
	suspected atomic.Bool
	// pingsFast says that the peer pings at the full rate.
	pingsFast atomic.Bool
	// lastHeard is heard as of the last ping, silence how long it has not changed. Only the pinging
	// goroutine uses them.
	lastHeard, silence instant
	awake              timing.Awake
	// slow, if longer than Suspect, is the silence after which the peer is suspected until
	// slowUntil. Only the pinging goroutine uses them.
	slow, slowUntil instant
	// unasked says that no group had an entry in the last full ping to the peer, or in any ping since.
	unasked atomic.Bool
	// pinging is held while a ping is built in scratch and queued, so that pings leave in the order of their numbers.
	pinging sync.Mutex
	scratch []byte
	// roundTrip is how long the last answered ping took.
	roundTrip atomic.Int64
	// seq numbers the pings to it.
	seq atomic.Uint64
	// unanswered says that no pong has come since the last ping. pingWanted says that a confirmation waits for the next
	// ping.
	unanswered, pingWanted atomic.Bool
	// control and data are the links to it, nil while they are down.
	control, data atomic.Pointer[link]
	// portion bounds the requests on the data link, outside pipelines.
	portion batchLimit
	// pingNow wakes the pinging goroutine, redial those that keep the links.
	pingNow chan struct{}
	redial  [2]chan struct{}

	// mu guards the fields below.
	mu      sync.Mutex
	address string
	// incarnation is the newest one that is known. dead says that its process is known to have ended.
	incarnation uint64
	dead        bool
	// watched is the incarnation whose silence the pinging goroutine measures.
	watched uint64
	// previous is the incarnation before. Its late connections are refused.
	previous uint64
	// refused says that the last connection attempt was refused, and none has succeeded since.
	refused bool
	inbound map[*link]struct{}
	// up is closed while the data link is up.
	up chan struct{}
	// lastPing is the number of the newest ping from the present incarnation.
	lastPing uint64
	// sent has the sending times of the last pings, by number.
	sent [pingsKept]sentPing
	// pinged is when the last ping from the peer arrived, gap the longest time between two.
	pinged, gap instant
}

type sentPing struct {
	seq uint64
	at  instant
	// number is from Net.pings.
	number uint64
}

// pingsKept is how many pings may be unanswered. Answers to older ones are ignored.
const pingsKept = 64

func newPeer(n *Net, id backend.ServerID) *peer {
	p := &peer{net: n, id: id, header: headerOf(id), pingNow: make(chan struct{}, 1), inbound: map[*link]struct{}{}, up: make(chan struct{})}
	p.redial = [2]chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)}
	n.wg.Go(func() { p.keepConnected(kindControl, &p.control, p.redial[0]) })
	n.wg.Go(func() { p.keepConnected(kindData, &p.data, p.redial[1]) })
	n.wg.Go(p.ping)
	return p
}

// setAddress changes the address of the peer; "" means that it has none. A link that is up stays.
func (p *peer) setAddress(address string) {
	p.mu.Lock()
	changed := p.address != address
	p.address = address
	if changed {
		p.refused = false // that was another address
	}
	p.mu.Unlock()
	if !changed {
		return
	}
	if address == "" {
		closeLinks(errNoAddress, p.control.Load(), p.data.Load())
	}
	waits.Wake(p.redial[0])
	waits.Wake(p.redial[1])
}

var errNoAddress = errors.New("not in the address book any more")

// keepConnected keeps one link to the peer up until the Net closes.
func (p *peer) keepConnected(kind uint8, slot *atomic.Pointer[link], redial chan struct{}) {
	ctx, backoff := p.net.ctx, time.Duration(0)
	for ctx.Err() == nil {
		p.mu.Lock()
		address := p.address
		p.mu.Unlock()
		if address == "" {
			select {
			case <-ctx.Done():
			case <-redial:
			}
			continue
		}
		l, err := p.dial(ctx, kind, address)
		if err == nil {
			backoff = 0
			p.run(l, slot)
			continue
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			p.wasRefused(address)
		}
		p.net.opts.Logger.Debug("raft links: dial", "peer", p.id, "address", address, "err", err)
		backoff = redialAfter(err, backoff)
		waits.Nap(ctx, backoff, redial)
	}
}

var redialPause = timing.Backoff{First: 10 * time.Millisecond, Last: 200 * time.Millisecond}

// redialAfter returns how long to wait after a failed dial. last is the previous pause. Where another chunkserver
// answers, the peer is most likely lost, and its address was reused.
func redialAfter(err error, last time.Duration) time.Duration {
	if errors.Is(err, errWrongServer) {
		return wrongServerPause
	}
	return redialPause.After(last)
}

var errWrongServer = fmt.Errorf("%w: another chunkserver has the address", backend.ErrInvalid)

// dial connects to the peer and does the handshake.
func (p *peer) dial(ctx context.Context, kind uint8, address string) (*link, error) {
	n := p.net
	dctx, cancel := context.WithTimeout(ctx, 2*p.net.times.Step)
	defer cancel()
	conn, err := n.opts.Dial(dctx, address)
	if err != nil {
		return nil, err
	}
	if !n.beginHandshake(conn) {
		conn.Close()
		return nil, net.ErrClosed
	}
	defer n.endHandshake(conn)
	conn.SetDeadline(time.Now().Add(p.net.times.Step))
	b := hello{version: wireVersion, kind: kind, from: n.opts.Self, to: p.id, incarnation: n.incarnation, cluster: n.cluster}.encode()
	_, err = conn.Write(b[:])
	var h hello
	if err == nil {
		h, err = readHello(conn)
	}
	if err == nil && h.from == p.id {
		err = backend.CheckChunkserver(conn.RemoteAddr(), n.opts.UUID(p.id))
	}
	if err == nil && h.verdict == verdictTwin {
		n.opts.Twin(p.id)
		err = fmt.Errorf("%w: %v has links to another process that is %v too", backend.ErrBusy, p.id, n.opts.Self)
	}
	if err == nil && (h.from != p.id || h.to != n.opts.Self || h.cluster != n.cluster || h.kind != kind || h.verdict != verdictOK) {
		err = fmt.Errorf("%w: %s is %v of cluster %#x, wanted %v of %#x", errWrongServer, address, h.from, h.cluster, p.id, n.cluster)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	conn.SetDeadline(time.Time{})
	return newLink(conn, kind, h), nil
}

// heardRecently says whether a message from the peer arrived within the last few pings.
func (p *peer) heardRecently() bool {
	return p.net.now()-instant(p.heard.Load()) < instant(p.net.opts.Lease+p.net.opts.Rest)
}

// run makes l the link to the peer, and reads answers until it breaks.
func (p *peer) run(l *link, slot *atomic.Pointer[link]) {
	n := p.net
	if !p.noteIncarnation(l.incarnation) {
		l.close(errLinkClosed)
		return
	}
	p.heard.Store(int64(n.now()))
	p.mu.Lock()
	p.refused = false
	slot.Store(l)
	if l.kind == kindData {
		close(p.up)
	}
	p.mu.Unlock()
	if n.ctx.Err() != nil {
		l.close(n.ctx.Err()) // Close may have missed it
	}
	n.wg.Go(l.write)
	waits.Wake(p.pingNow)
	err := l.read(0, func(h head, body []byte) error {
		p.heard.Store(int64(n.now()))
		if h.kind == typePong {
			return p.onPong(h.id, timing.Scale(h.copyset).Valid(), body)
		}
		return l.handleAnswer(h, body)
	})
	slot.Store(nil)
	if l.kind == kindData {
		p.mu.Lock()
		p.up = make(chan struct{})
		p.mu.Unlock()
	}
	l.close(err)
	if l.kind == kindControl {
		p.controlLost()
	}
	n.opts.Logger.Debug("raft links: broken", "peer", p.id, "kind", l.kind, "err", err)
}

// hasTwin says whether another incarnation of the peer is still alive. A restart is not mistaken for that: the links of
// a process that has ended break at once or, after a power cut, have been silent for more than twinSilence when the
// next process starts.
func (p *peer) hasTwin(incarnation uint64) bool {
	if p.net.now()-instant(p.heard.Load()) > instant(twinSilence) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead || p.incarnation == incarnation {
		return false
	}
	for l := range p.inbound {
		if l.incarnation == p.incarnation && !l.isClosed() {
			return true
		}
	}
	return false
}

// noteIncarnation records the incarnation of a link. If it is a new one, the incarnation before is
// dead, and its links are closed. It returns false if the link itself belongs to a dead
// incarnation.
func (p *peer) noteIncarnation(incarnation uint64) bool {
	p.mu.Lock()
	before := p.incarnation
	switch {
	case before == incarnation:
		// If it counted as dead, that was wrong: something else has refused the connection.
		p.dead = false
		p.mu.Unlock()
		return true
	case before != 0 && p.dead && p.previous == incarnation:
		p.mu.Unlock()
		return false
	}
	wasDead := p.dead
	p.previous = before
	p.incarnation, p.dead, p.lastPing, p.pinged = incarnation, false, 0, 0
	var stale []*link
	for l := range p.inbound {
		if l.incarnation == before {
			stale = append(stale, l)
		}
	}
	p.mu.Unlock()
	for _, l := range append(stale, p.control.Load(), p.data.Load()) {
		if l != nil && l.incarnation == before {
			l.close(errRestarted)
		}
	}
	if before != 0 && !wasDead {
		p.net.died(p, before, "restarted")
	}
	return true
}

var (
	errRestarted = errors.New("peer has restarted")
	errSilent    = errors.New("peer is silent")
)

// wasRefused records that the peer's address refuses connections. If there is no link from the
// process either, it is dead.
func (p *peer) wasRefused(address string) {
	p.mu.Lock()
	if p.address == address {
		p.refused = true
	}
	p.mu.Unlock()
	p.checkDead()
}

func (p *peer) checkDead() {
	p.mu.Lock()
	died := p.refused && !p.dead && p.incarnation != 0 && len(p.inbound) == 0 &&
		p.control.Load() == nil && p.data.Load() == nil && p.net.ctx.Err() == nil
	if died {
		p.dead = true
	}
	incarnation := p.incarnation
	p.mu.Unlock()
	if died {
		p.net.died(p, incarnation, "refuses connections")
	}
}

// attachInbound adds a link from the peer, and returns false if the link is obsolete. A peer has one
// control link and one data link. Handshakes may end in any order, so of two links of a kind the one
// that was accepted later stays.
func (p *peer) attachInbound(l *link) bool {
	if !p.noteIncarnation(l.incarnation) {
		return false
	}
	p.heard.Store(int64(p.net.now()))
	p.mu.Lock()
	defer p.mu.Unlock()
	for old := range p.inbound {
		if old.kind == l.kind && l.kind != kindSnapshot {
			if old.serial > l.serial {
				return false
			}
			// The peer has replaced this link. There are no calls on inbound links, so closing
			// it takes only the link's own lock.
			old.close(errLinkClosed)
		}
	}
	p.inbound[l] = struct{}{}
	if p.control.Load() == nil { // the peer is up: dial now, even if another server had its address
		waits.Wake(p.redial[0])
		waits.Wake(p.redial[1])
	}
	return true
}

func (p *peer) detachInbound(l *link) {
	p.mu.Lock()
	delete(p.inbound, l)
	p.mu.Unlock()
	p.checkDead()
}

// breakLinks closes every link from and to the peer.
func (p *peer) breakLinks(err error) {
	p.mu.Lock()
	links := []*link{p.control.Load(), p.data.Load()}
	links = slices.AppendSeq(links, maps.Keys(p.inbound))
	p.mu.Unlock()
	closeLinks(err, links...)
}

// closeLinks closes those of links that are not nil.
func closeLinks(err error, links ...*link) {
	for _, l := range links {
		if l != nil {
			l.close(err)
		}
	}
}

// controlLink returns the link for small messages to a peer. It fails if the link is down.
func (n *Net) controlLink(to backend.ServerID) (*link, error) {
	p, err := n.known(to)
	if err != nil {
		return nil, err
	}
	if l := p.control.Load(); l != nil {
		return l, nil
	}
	return nil, fmt.Errorf("%w: no link to %v", backend.ErrUnreachable, to)
}

// known returns a peer that is in the address book.
func (n *Net) known(id backend.ServerID) (*peer, error) {
	p := n.peer(id)
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
	}
	if p == nil || p.address == "" {
		return nil, fmt.Errorf("%w: %v is not in the address book", backend.ErrUnreachable, id)
	}
	return p, nil
}

// dataLink returns the link for bulk data to a peer. If it is down, dataLink waits for it until the
// timeout, until the group or the Net closes, or until the group's raft is to be restarted.
func (g *Group) dataLink(to backend.ServerID, timeout time.Duration) (*link, error) {
	n := g.net
	p, err := n.known(to)
	if err != nil {
		return nil, err
	}
	if l := p.data.Load(); l != nil {
		return l, nil
	}
	if timeout > 0 {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		p.mu.Lock()
		up := p.up
		p.mu.Unlock()
		select {
		case <-up:
		case <-g.closed:
		case <-*g.retired.Load():
		case <-n.ctx.Done():
		case <-timer.C:
		}
		if l := p.data.Load(); l != nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("%w: no link to %v", backend.ErrUnreachable, to)
}

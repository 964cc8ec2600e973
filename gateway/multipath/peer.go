package multipath

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// peer is another gateway that serves the same protocol.
type peer struct {
	name, host string
	addresses  []string
	stop       context.CancelFunc
	// lastState is never nil. After startPeer has set it, only the peer's own goroutine replaces it.
	lastState atomic.Pointer[peerState]
}

// peerState is the last known state of a peer. It is immutable.
type peerState struct {
	// link is nil while there is no link, and err then says why.
	link *forward.Client
	err  error
	// linked is when the link came up, and heard when the last status arrived.
	linked, heard time.Time
	// address is the address of the last link that has ended.
	address string
	status
	// orphans are the claims that the peer had when its last link broke, without those that it has made again.
	orphans map[backend.VolumeID]claim
	// gone says that the peer no longer serves the orphans: it refuses connections, has restarted, or is linked again
	// and does not claim them. Otherwise it is merely silent.
	gone bool
}

// followPeers keeps a link to each gateway whose portal record has an address for forwarding.
func (n *Node) followPeers(ctx context.Context) {
	_ = n.Portals.Changed.Until(ctx, func() bool {
		old, next := n.allPeers(), []*peer{}
		for _, r := range n.Portals.others() {
			if i := slices.IndexFunc(old, func(p *peer) bool { return p.name == r.Gateway && slices.Equal(p.addresses, r.Forward) }); i >= 0 {
				next = append(next, old[i])
			} else if len(r.Forward) > 0 && r.Gateway != n.Mesh.Name {
				next = append(next, n.startPeer(ctx, r))
			}
		}
		n.peers.Store(&next)
		for _, p := range old {
			if !slices.Contains(next, p) {
				p.stop()
			}
		}
		n.rerouteAll()
		return false
	})
}

// startPeer starts the goroutine that dials a peer, trying its addresses in turn, and dials again when a link ends.
func (n *Node) startPeer(ctx context.Context, r portalRecord) *peer {
	p, first := &peer{name: r.Gateway, host: r.Host, addresses: r.Forward}, &peerState{}
	if former := n.peerNamed(p.name); former != nil { // it has restarted on another port
		first.orphans, first.gone = former.lastState.Load().orphans, true
	}
	p.lastState.Store(first)
	ctx, p.stop = context.WithCancel(ctx)
	n.running.Go(func() {
		for i := 0; ctx.Err() == nil; {
			_ = attach.Retry(ctx, nil, func() error {
				i++
				addresses := n.Mesh.addressesOf(p)
				return n.listenTo(ctx, p, addresses[i%len(addresses)])
			}, attach.Always)
			i-- // the address has worked, so try it first
		}
	})
	return p
}

// listenTo connects to a peer, and follows its status while the link lasts. It returns an error if no status arrived.
func (n *Node) listenTo(ctx context.Context, p *peer, address string) error {
	link, err := n.dial(ctx, p, address)
	for err == nil {
		err = n.receiveStatus(ctx, p, link)
	}
	last := p.lastState.Load()
	next := &peerState{err: err, heard: last.heard, orphans: last.orphans, address: last.address, gone: last.gone}
	if last.link != nil || address == last.address { // a refusal proves nothing at an address that has never worked
		next.address, next.gone = address, errors.Is(err, syscall.ECONNREFUSED)
	}
	if last.link != nil {
		next.orphans = last.Claims
	}
	p.lastState.Store(next)
	if last.link != nil || next.gone != last.gone {
		n.rerouteAll()
	}
	if link != nil {
		link.Close(err)
	}
	if last.link == nil {
		return err
	} else if ctx.Err() == nil {
		n.Log.Info("the link to another gateway has ended", "gateway", p.name, "reason", err)
	}
	return nil
}

func (n *Node) dial(ctx context.Context, p *peer, address string) (*forward.Client, error) {
	dialling, cancel := context.WithTimeout(ctx, n.times().Renew)
	defer cancel()
	conn, err := n.Mesh.Dial(dialling, address)
	if err != nil {
		return nil, err
	}
	link := forward.NewClient(forward.NewLink(ctx, conn, n.times().Renew))
	return link, greeting{Cluster: n.Mesh.Cluster, Protocol: n.Protocol, From: n.Mesh.Name, To: p.name}.send(ctx, link)
}

// receiveStatus waits for the next status of a peer.
func (n *Node) receiveStatus(ctx context.Context, p *peer, link *forward.Client) error {
	last := p.lastState.Load()
	s, err := ask[status](ctx, link, askStatus, last.Version)
	if err != nil {
		return err
	}
	next := *last
	next.heard = time.Now()
	if last.link == nil {
		next.link, next.err, next.linked, next.gone = link, nil, next.heard, true // gone applies to the orphans that it does not claim again
		n.Log.Info("linked to another gateway", "gateway", p.name, "protocol", n.Protocol)
	}
	if s.Version == last.Version {
		p.lastState.Store(&next)
		return nil
	}
	next.status, next.orphans = s, maps.Clone(last.orphans)
	maps.DeleteFunc(next.orphans, func(id backend.VolumeID, _ claim) bool { return s.Claims[id].Epoch != 0 })
	p.lastState.Store(&next)
	for _, path := range n.allPaths() {
		if id := path.opts.ID; s.Claims[id] != last.Claims[id] || last.link == nil {
			path.reconsider()
		}
	}
	waits.Sleep(ctx, backend.MultipathHeartbeat*time.Duration(min(len(s.Claims), 4096))/4096) // long lists are sent less often
	return nil
}

// claims sums up what all peers announce about one unit.
type claims struct {
	// ready is the course to the peer with the highest epoch if that peer serves the unit, and otherwise zero.
	ready course
	// fresh says that the peer with the highest epoch has just sent a status.
	fresh bool
	// epoch is the highest epoch that a linked peer claims, or 0.
	epoch backend.Epoch
	// claimed says that a peer has the volume or is opening it, and leaving that a peer is handing it over.
	claimed, leaving bool
	// linked counts the linked peers. ahead is how many turns this gateway waits before it tries to open the volume.
	linked, ahead int
	// orphan is the highest epoch with which a peer had the volume, and no other kind of client, when its link broke.
	orphan backend.Epoch
	// presence says whether that peer is gone or silent.
	presence backend.Presence
}

func (n *Node) claimsOf(path *Path) (all claims) {
	if path.reads || n.Mesh == nil {
		return all
	}
	const lastTurn = 3
	id, draining := path.opts.ID, n.Mesh.draining.Load()
	for _, p := range n.allPeers() {
		news := p.lastState.Load()
		if c := news.orphans[id]; c.Movable && c.Epoch > all.orphan {
			all.orphan, all.presence = c.Epoch, backend.PresenceGone
			if !news.gone {
				all.presence = backend.PresenceSilent
			}
		}
		if news.link == nil {
			continue
		}
		c, claimed := news.Claims[id]
		all.linked, all.claimed, all.leaving = all.linked+1, all.claimed || claimed, all.leaving || c.Leaving
		if c.Epoch > all.epoch {
			all.epoch, all.ready = c.Epoch, (course{})
			if c.Ready {
				all.ready = course{Forwarding, p, news.link}
			}
			all.fresh = time.Since(news.heard) < n.times().Glance
		}
		switch {
		case news.Draining || c.Epoch != 0:
		case draining:
			all.ahead = lastTurn
		case rank(p.name, id) < rank(n.Mesh.Name, id):
			all.ahead = min(all.ahead+1, lastTurn-1)
		}
	}
	return all
}

// rank orders the gateways for one volume. All gateways compute the same order, and it differs between volumes.
func rank(gateway string, id backend.VolumeID) uint64 {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(gateway), uint64(id)))
	return binary.BigEndian.Uint64(sum[:])
}

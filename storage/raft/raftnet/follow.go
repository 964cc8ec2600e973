package raftnet

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
)

// following is the state of a group as a follower. Group.mu guards it.
type following struct {
	// leader is the one that raft here has accepted in term; incarnation is that of its process.
	leader      backend.ServerID
	incarnation uint64
	term        uint64
	// heard is when the last ping or request of that leader arrived.
	heard instant
	// promise is this replica's newest promise to hold back votes.
	promise promise
	// lastHeartbeat is when raft last got a heartbeat. heartbeatPending says that raft is about to get one, or has not
	// answered it.
	lastHeartbeat    instant
	heartbeatPending bool
	// pendingPing is the newest ping whose sender raft has not accepted yet.
	pendingPing pendingPing
}

type promise struct {
	until       instant
	to          backend.ServerID
	incarnation uint64
	seq         uint64
}

type pendingPing struct {
	link  *link
	seq   uint64
	entry pingEntry
}

// inboundLink handles the requests of a peer.
type inboundLink struct {
	net     *Net
	peer    *peer
	link    *link
	scratch []byte
	parts   parts
}

var errLate = errors.New("message of a process that is gone")

// handle handles one message on the link's reading goroutine. It must not wait.
func (in *inboundLink) handle(h head, body []byte) error {
	now := in.net.now()
	in.peer.heard.Store(int64(now))
	switch h.kind {
	case typePing:
		return in.ping(h.id, body, now)
	case typeVote, typePreVote, typeTimeoutNow, typeAppend, typeSnapshot:
		return in.request(h, body)
	case typeSnapshotPart:
		return in.addPart(h, body)
	}
	return fmt.Errorf("%w: answer of type %d from %v, which was asked nothing", errWire, h.kind, in.peer.id)
}

// ping answers a ping from what is known here. It waits neither for raft nor for the disk.
func (in *inboundLink) ping(seq uint64, body []byte, now instant) error {
	list, err := decodeEntries(body, validFlags)
	if err != nil {
		return err
	}
	p := in.peer
	p.mu.Lock()
	if p.incarnation != in.link.incarnation || p.dead {
		p.mu.Unlock()
		return errLate
	}
	if seq <= p.lastPing {
		p.mu.Unlock()
		return nil // from an older link, and overtaken by a newer ping
	}
	p.lastPing = seq
	if p.pinged != 0 {
		p.gap = max(p.gap, now-p.pinged)
	}
	p.pingsFast.Store(now-p.pinged < instant(2*in.net.opts.Ping))
	p.pinged = now
	p.mu.Unlock()

	groups := *in.net.groups.Load()
	out := beginEntries(in.scratch)
	for i := range list.len() {
		e := list.at(i)
		if g := groups[e.copyset]; g != nil {
			e = g.pinged(in.link, seq, e)
		} else {
			e.code = statusUnknown
		}
		out = appendEntry(out, e)
	}
	in.scratch = out
	in.link.send(in.net.pongHead(seq), endEntries(out))
	return nil
}

// pinged returns the group's answer to an entry of a ping.
func (g *Group) pinged(l *link, seq uint64, e pingEntry) pingEntry {
	g.mu.Lock()
	if g.isClosed {
		g.mu.Unlock()
		e.code = statusUnknown
		return e
	}
	f := &g.follows
	now := g.net.now()
	freed := e.code == flagRelease && f.promise.to == l.peer && f.promise.incarnation == l.incarnation && seq > f.promise.seq
	if freed {
		f.promise.until = 0
		g.changed.Wake()
	}
	wants := e.code == flagPromise
	switch {
	case e.term < g.term:
		e.term, e.code = g.term, statusRefused
	case f.leader == l.peer && f.incarnation == l.incarnation && f.term == e.term:
		g.stopCampaignLocked()
		e.code = statusOK
		if wants && g.votes.unanswered == 0 {
			e.code = statusPromised
			// One promise is enough: a promise to an older leader has run out before this one
			// was elected.
			f.promise = promise{max(f.promise.until, now.add(g.net.opts.Promise)), l.peer, l.incarnation, seq}
		}
		f.heard = now
		if now-f.lastHeartbeat >= instant(heartbeatEvery) && !g.leading.on {
			g.queueHeartbeatLocked(nil, l.peer, e.term)
		}
	default:
		g.askRaftLocked(l, seq, e)
		e.code = statusPending
	}
	g.mu.Unlock()
	if freed {
		g.deliverHeldVotes()
	}
	return e
}

// askRaftLocked asks raft about a leader that it has not accepted yet. Raft may write the new term
// to the disk, so this is queued like any other request. The ping is answered when raft has
// answered.
func (g *Group) askRaftLocked(l *link, seq uint64, e pingEntry) {
	g.follows.pendingPing = pendingPing{l, seq, e}
	g.queueHeartbeatLocked(l, l.peer, e.term)
}

// queueHeartbeatLocked gives raft a heartbeat, unless one is waiting. from is the link of a leader that raft has
// not accepted yet, or nil.
func (g *Group) queueHeartbeatLocked(from *link, leader backend.ServerID, term uint64) {
	f := &g.follows
	if f.heartbeatPending {
		return
	}
	in := g.net.newInbound(g, from, typeHeartbeat, 0)
	in.term = term
	in.rpc.Command = heartbeatFrom(leader, term)
	f.heartbeatPending, f.lastHeartbeat = g.inbox.put(in) == nil, g.net.now()
}

// heartbeatFrom makes a heartbeat for the local raft.
func heartbeatFrom(leader backend.ServerID, term uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{RPCHeader: headerOf(leader), Term: term}
}

func headerOf(id backend.ServerID) raft.RPCHeader {
	addr := []byte(PeerAddress(id))
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: addr, Addr: addr}
}

// acceptedLocked records that raft follows a peer in term, and ends the campaign.
func (g *Group) acceptedLocked(l *link, term uint64) {
	g.observeLocked(term)
	f := &g.follows
	if term < f.term || l.peer == g.net.opts.Self {
		return
	}
	f.leader, f.incarnation, f.term = l.peer, l.incarnation, term
	f.heard = g.net.now()
	f.lastHeartbeat = f.heard
	g.stopCampaignLocked()
	if p := g.net.peer(l.peer); p != nil && p.isDead(l.incarnation) {
		g.leaderLostLocked() // raft was slow to answer
	}
}

// heartbeatAnswered handles raft's answer to a heartbeat, and answers the ping that waits for it.
func (g *Group) heartbeatAnswered(in *inbound, resp *raft.AppendEntriesResponse) {
	g.mu.Lock()
	f := &g.follows
	f.heartbeatPending = false
	asked := f.pendingPing
	f.pendingPing = pendingPing{}
	if resp != nil {
		if resp.Term <= in.term && in.link != nil {
			g.acceptedLocked(in.link, in.term)
		} else {
			g.observeLocked(resp.Term)
		}
	}
	g.mu.Unlock()
	if asked.link == nil || resp == nil {
		return
	}
	e := g.pinged(asked.link, asked.seq, asked.entry)
	if e.code == statusPending {
		return // raft follows another leader by now; the next ping shows it
	}
	b := endEntries(appendEntry(beginEntries(nil), e))
	asked.link.send(g.net.pongHead(asked.seq), b)
}

// LeaderHeard returns when the leader that raft follows was last heard of, also while raft is too busy to
// take heartbeats. It is zero if raft has followed no leader yet.
func (g *Group) LeaderHeard() time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.follows.heard == 0 {
		return time.Time{}
	}
	return g.net.time(g.follows.heard)
}

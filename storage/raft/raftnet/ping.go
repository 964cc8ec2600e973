package raftnet

import (
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// ping sends pings to one peer: regularly a full one, and after pingNow one with only the
// urgent groups. It also watches how long the peer is silent.
func (p *peer) ping() {
	n := p.net
	timer := time.NewTimer(n.opts.Ping)
	defer timer.Stop()
	pinged, period := instant(0), n.opts.Ping
	for {
		full := false
		select {
		case <-n.ctx.Done():
			return
		case <-p.pingNow:
		case <-timer.C:
			full = true
		}
		if full {
			now := n.now()
			p.watch(now, period)
			due, next := p.pace(now, pinged)
			period = next
			timer.Reset(waits.UntilBeat(period))
			if !due {
				continue
			}
			pinged = now
		}
		if l := p.control.Load(); l != nil {
			was := p.isBystander()
			p.sendPing(l, full)
			if was && !p.isBystander() {
				timer.Reset(waits.UntilBeat(n.opts.Ping)) // before the new lease runs out
			}
		}
	}
}

// sendPing builds a ping and queues it.
func (p *peer) sendPing(l *link, full bool) {
	p.pinging.Lock()
	defer p.pinging.Unlock()
	n := p.net
	seq := p.seq.Add(1)
	// Take the time first, because a lease must not begin after the promise.
	sent := sentPing{seq, n.now(), n.pings.Add(1)}
	p.mu.Lock()
	p.sent[seq%pingsKept] = sent
	p.mu.Unlock()
	b := beginEntries(p.scratch)
	count := 0
	for _, g := range *n.groups.Load() {
		if count == maxPingEntries {
			break
		}
		if e, ok := g.pingEntry(p.id, sent, full); ok {
			b = appendEntry(b, e)
			count++
		}
	}
	if full || count > 0 {
		p.unasked.Store(count == 0)
		p.unanswered.Store(true)
		n.stats.pings.Add(1)
		l.send(head{kind: typePing, id: seq}, endEntries(b))
	}
	p.scratch = b
}

// pingEntry returns the group's entry in a ping to a peer, if it has one.
func (g *Group) pingEntry(to backend.ServerID, ping sentPing, full bool) (pingEntry, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	d := &g.leading
	voter := d.on && slices.Contains(g.voters, to)
	if !voter && len(g.members) == 0 {
		return pingEntry{}, false
	}
	m := g.memberLocked(to)
	if !full && !m.urgent || !voter && len(m.waiters) == 0 {
		return pingEntry{}, false
	}
	m.urgent = false
	e := pingEntry{copyset: g.id}
	if d.on {
		e.term = d.term
	}
	for _, w := range m.waiters {
		e.term = max(e.term, w.term)
	}
	switch {
	case !voter || e.term != d.term:
	case d.released:
		e.code = flagRelease
		if m.released == 0 {
			m.released = ping.seq
		}
	case g.term == d.term:
		e.code = flagPromise
		m.askedAt = ping.at
		g.confirmations.pinged, g.confirmations.asking = max(g.confirmations.pinged, ping.number), false
	}
	return e, true
}

func (n *Net) pongHead(seq uint64) head {
	return head{kind: typePong, copyset: backend.CopysetID(n.opts.scale()), id: seq}
}

// onPong handles the answers to a ping. A peer with a lower time scale makes shorter promises, which give a shorter lease.
func (p *peer) onPong(seq uint64, theirs timing.Scale, body []byte) error {
	list, err := decodeEntries(body, validStatus)
	if err != nil {
		return err
	}
	defer p.net.sendWantedPings()
	defer p.unanswered.Store(false)
	p.mu.Lock()
	sent := p.sent[seq%pingsKept]
	p.mu.Unlock()
	if sent.seq != seq {
		return nil // too old, or never sent
	}
	p.roundTrip.Store(int64(p.net.now() - sent.at))
	groups, ours := *p.net.groups.Load(), p.net.opts.scale()
	lease := min(ours, theirs).Stretch(p.net.opts.Lease) / time.Duration(ours)
	for i := range list.len() {
		e := list.at(i)
		if g := groups[e.copyset]; g != nil {
			g.pong(p.id, sent, sent.at.add(lease), e)
			g.settleConfirmations()
		}
	}
	return nil
}

// pong handles the answer to one group's entry.
func (g *Group) pong(from backend.ServerID, ping sentPing, leaseEnd instant, e pingEntry) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := g.memberLocked(from)
	d := &g.leading
	promised := e.code == statusPromised && d.on && e.term == d.term
	if promised {
		m.promisedAt = max(m.promisedAt, ping.number)
	}
	if promised && !d.released && ping.at >= d.since && leaseEnd > m.acked {
		m.acked = leaseEnd
		g.computeLeaseLocked()
	}
	if d.released && m.released != 0 && ping.seq >= m.released && !m.freed {
		m.freed = true
		g.changed.Wake()
	}
	switch {
	case e.code == statusOK || e.code == statusPromised:
		m.supports = max(m.supports, e.term)
	case e.code == statusUnknown || e.code == statusRefused && e.term > m.supports:
		m.supports = 0
	}
	if e.code == statusRefused && d.on {
		g.adoptTermLocked(e.term)
	}
	if len(m.waiters) > 0 {
		g.answerWaitersLocked(m, ping.seq, e)
	}
}

// pendingHeartbeat is a heartbeat of the local raft that waits for the answer to a later ping.
type pendingHeartbeat struct {
	term uint64
	need uint64 // the least number of that ping
	at   instant
	done chan error
	resp *raft.AppendEntriesResponse
}

// isHeartbeat recognises heartbeats in the same way as raft's own transport.
func isHeartbeat(a *raft.AppendEntriesRequest) bool {
	return a.Term != 0 && len(a.Addr) > 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 &&
		len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

// answerHeartbeat answers a heartbeat of the local raft to a voter. If the voter supports this
// leader and is not suspected, the answer is known, and comes at once. Otherwise it comes with the
// answer to the next ping.
//
// So raft's leader steps down when a majority is suspected or follows others, but not because
// answers are slow on a busy machine. Nothing else depends on raft's heartbeats: reads need a lease
// of this package, and commits need entries.
func (g *Group) answerHeartbeat(to backend.ServerID, a *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	g.awaitResume(to)
	p, err := g.net.known(to)
	if err != nil {
		return err
	}
	g.mu.Lock()
	if g.isClosed {
		g.mu.Unlock()
		return raft.ErrTransportShutdown
	}
	m := g.memberLocked(to)
	if m.supports == a.Term && slices.Contains(g.voters, to) && p.control.Load() != nil {
		g.mu.Unlock()
		*resp = raft.AppendEntriesResponse{RPCHeader: responseHeader, Term: a.Term, Success: true}
		return nil
	}
	w := &pendingHeartbeat{term: a.Term, need: p.seq.Load() + 1, at: g.net.now(), done: make(chan error, 1), resp: resp}
	m.waiters = append(m.waiters, w)
	if p.control.Load() == nil { // check after adding the waiter: see controlLost
		m.waiters = slices.DeleteFunc(m.waiters, func(x *pendingHeartbeat) bool { return x == w })
		g.mu.Unlock()
		return fmt.Errorf("%w: no link to %v", backend.ErrUnreachable, to)
	}
	g.mu.Unlock()
	return <-w.done
}

// answerWaitersLocked answers the heartbeats that have waited for this pong.
func (g *Group) answerWaitersLocked(m *member, seq uint64, e pingEntry) {
	now := g.net.now()
	m.waiters = slices.DeleteFunc(m.waiters, func(w *pendingHeartbeat) bool {
		switch {
		case w.need > seq:
			return false
		case e.code == statusUnknown:
			w.done <- fmt.Errorf("%w: %v is not on %v", backend.ErrNoCopyset, g.id, m.id)
		case e.code == statusPending:
			if now-w.at < instant(g.net.times.Step) {
				return false
			}
			w.done <- fmt.Errorf("%w: raft of %v on %v does not answer", backend.ErrUnreachable, g.id, m.id)
		case e.code == statusRefused:
			*w.resp = raft.AppendEntriesResponse{RPCHeader: responseHeader, Term: e.term}
			w.done <- nil
		default:
			*w.resp = raft.AppendEntriesResponse{RPCHeader: responseHeader, Term: e.term, Success: e.term == w.term}
			w.done <- nil
		}
		return true
	})
}

// controlLost fails the heartbeats that wait for a pong, and drops the promises of the peer: after
// a broken link it may count this process as dead.
func (p *peer) controlLost() {
	for _, g := range *p.net.groups.Load() {
		g.failHeartbeats(p.id, true)
	}
}

// failHeartbeats fails the heartbeats that wait for a peer. With promises, it also drops the peer's
// promise.
func (g *Group) failHeartbeats(id backend.ServerID, promises bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.members {
		if m.id != id {
			continue
		}
		for _, w := range m.waiters {
			w.done <- fmt.Errorf("%w: %v does not answer pings", backend.ErrUnreachable, id)
		}
		m.waiters, m.supports = nil, 0
		m.resumeLocked()
		if promises && m.acked != 0 {
			m.acked = 0
			g.computeLeaseLocked()
		}
	}
}

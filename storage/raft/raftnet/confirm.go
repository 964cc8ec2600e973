package raftnet

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A lease cannot prove that a replica still leads: its clock may have stopped, or its peers may wrongly consider it
// dead. A confirmation can. It consists of a quorum's answers to pings that were sent after the confirmation was
// requested. The package comment has the proof.

// Confirmer gets the outcome of AfterConfirmation. Confirmed must not block.
type Confirmer interface{ Confirmed(error) }

// confirmations is the state of a group's confirmations. Group.mu guards it.
type confirmations struct {
	// waiting is in the order of arrival.
	waiting []confirmation
	// pinged is the number of the newest ping that has asked a voter for a promise.
	pinged uint64
	// asking says that a voter is about to get a ping for the waiting confirmations.
	asking bool
}

// confirmation waits for the answers to pings with a number above after.
type confirmation struct {
	after uint64
	to    Confirmer
}

// AfterConfirmation calls to.Confirmed with nil when this replica is known to have led at some time after the call. The
// error is backend.ErrNotLeader if the leadership ends first.
func (g *Group) AfterConfirmation(to Confirmer) {
	g.net.activity.note()
	g.mu.Lock()
	g.confirmations.waiting = append(g.confirmations.waiting, confirmation{g.net.pings.Load(), to})
	g.mu.Unlock()
	g.confirm()
}

// Confirm is AfterConfirmation for a caller that waits.
func (g *Group) Confirm(ctx context.Context) error {
	return waits.Answer(ctx, nil, func(done func(error)) { g.AfterConfirmation(confirmerFunc(done)) })
}

type confirmerFunc func(error)

func (f confirmerFunc) Confirmed(err error) { f(err) }

// confirm ends the confirmations that have an outcome, and sends the pings that the others need.
func (g *Group) confirm() {
	g.settleConfirmations()
	g.net.sendWantedPings()
}

// settleConfirmations is confirm, but only marks the pings as wanted.
func (g *Group) settleConfirmations() {
	g.mu.Lock()
	c := &g.confirmations
	if len(c.waiting) == 0 {
		g.mu.Unlock()
		return
	}
	var err error
	n := len(c.waiting)
	if g.leading.on && g.term == g.leading.term {
		n, _ = slices.BinarySearchFunc(c.waiting, g.confirmedLocked(), func(w confirmation, ping uint64) int { return cmp.Compare(w.after, ping) })
	} else {
		err = backend.ErrNotLeader
	}
	ended := c.waiting[:n:n]
	c.waiting = c.waiting[n:]
	if len(c.waiting) > 0 && !c.asking && c.waiting[len(c.waiting)-1].after >= c.pinged {
		g.askQuorumLocked()
	}
	g.mu.Unlock()
	for _, w := range ended {
		w.to.Confirmed(err)
	}
}

// followersNeededLocked returns how many other voters form a quorum with this replica.
func (g *Group) followersNeededLocked() int {
	if g.voting {
		return len(g.voters) / 2
	}
	return len(g.voters)/2 + 1
}

// confirmedLocked returns the highest number n such that a quorum has answered pings numbered n or later, or 0.
func (g *Group) confirmedLocked() uint64 {
	if g.votes.unanswered > 0 {
		return 0 // raft may be voting for another candidate
	}
	need := g.followersNeededLocked()
	if need == 0 {
		return ^uint64(0)
	}
	answered := make([]uint64, 0, 8)
	for _, m := range g.members {
		if slices.Contains(g.voters, m.id) {
			answered = append(answered, m.promisedAt)
		}
	}
	if len(answered) < need {
		return 0
	}
	slices.Sort(answered)
	return answered[len(answered)-need]
}

// askQuorumLocked requests pings to enough voters for a quorum. If one of them has fallen silent, the regular pings to
// the others complete the quorum.
func (g *Group) askQuorumLocked() {
	if g.leading.released {
		return // Pings ask for no promises until the leadership ends or Lead is called again.
	}
	g.confirmations.asking = true
	for _, m := range g.votersToAskLocked() {
		m.urgent = true
		if p := g.net.peer(m.id); p != nil {
			p.pingWanted.Store(true)
		}
	}
}

// votersToAskLocked returns the fastest followers that form a quorum with this replica, or all if too few have answered lately.
func (g *Group) votersToAskLocked() []*member {
	now, need := g.net.now(), g.followersNeededLocked()
	var all, answering []*member
	for _, id := range g.voters {
		if id == g.net.opts.Self {
			continue
		}
		m := g.memberLocked(id)
		all = append(all, m)
		if m.acked > now {
			answering = append(answering, m)
		}
	}
	if len(answering) < need {
		return all
	}
	slices.SortFunc(answering, func(a, b *member) int { return cmp.Compare(g.net.roundTripTo(a.id), g.net.roundTripTo(b.id)) })
	return answering[:need]
}

// Voter returns a follower that forms a quorum with this leader, and the term. It returns zeros if there is none.
func (g *Group) Voter() (backend.ServerID, uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if ask := g.votersToAskLocked(); g.leading.on && len(ask) == 1 && g.followersNeededLocked() == 1 {
		return ask[0].id, g.leading.term
	}
	return 0, 0
}

// Accepts says that this replica has not voted in a later term than that of w. It must also be the voter, or lead in
// that term and form a quorum with the voter.
func (g *Group) Accepts(w backend.Voter) bool {
	if w.Server == 0 {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.isClosed || g.term != w.Term || g.votes.unanswered > 0:
		return false
	case w.Server == g.net.opts.Self:
		return !g.leading.on && g.follows.term == w.Term
	}
	return g.leading.on && g.leading.term == w.Term && g.followersNeededLocked() == 1 && slices.Contains(g.voters, w.Server)
}

// roundTripTo returns how long a peer took for its last answer to a ping.
func (n *Net) roundTripTo(id backend.ServerID) int64 {
	if p := n.peer(id); p != nil {
		return p.roundTrip.Load()
	}
	return math.MaxInt64
}

// sendWantedPings sends the pings that confirmations wait for, to the peers that have answered their last one. So all
// reads that arrive during one round trip share a ping, also those of different groups.
func (n *Net) sendWantedPings() {
	for _, p := range *n.peers.Load() {
		if !p.pingWanted.Load() || p.unanswered.Load() || !p.pingWanted.Swap(false) {
			continue
		}
		if l := p.control.Load(); l != nil && !p.unasked.Load() {
			p.sendPing(l, false)
		} else {
			waits.Wake(p.pingNow) // the pinging goroutine may have to change its pace
		}
	}
}

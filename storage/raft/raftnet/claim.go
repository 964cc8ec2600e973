package raftnet

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
)

// OnClaim sets what is called on a leader when a follower asks for the leadership: see Claim. fn
// must not block.
func (g *Group) OnClaim(fn func(follower backend.ServerID)) { g.onClaim.Store(&fn) }

// Claim asks the leader to transfer the leadership to this replica. The message is a TimeoutNow,
// which a leader gets from its own followers for no other reason. A leader of an older version only
// stands for election again.
func (g *Group) Claim(leader backend.ServerID) error {
	_, err := g.control(leader, typeTimeoutNow, g.net.times.Step, func(*message) {})
	return err
}

// claimed answers a TimeoutNow if it is a claim. A leader that has just abdicated drops a claim, because raft would
// stand for election and take the leadership back.
func (g *Group) claimed(in *inbound) bool {
	fn := g.onClaim.Load()
	g.mu.Lock()
	from := in.link.peer
	leads, hasGivenUp := g.leading.on, g.leading.term != 0 && g.leading.term == g.term
	claim := fn != nil && !g.isClosed && (leads || hasGivenUp) && g.memberLocked(from).supports == g.leading.term
	g.mu.Unlock()
	if !claim {
		return false
	}
	if leads {
		(*fn)(from)
	}
	in.send(appendVoteAnswer(nil, 0, true))
	return true
}

var errDeposed = errors.New("no election is started: the group has another leader")

// hasOtherLeader says whether the present term has a leader, and it is not the sender of a TimeoutNow. That message has
// no term, so raft would obey a deposed leader too. A deposed leader whose disk hangs cannot store the new term, and
// keeps sending TimeoutNow, which would depose each of its successors.
func (g *Group) hasOtherLeader(sender backend.ServerID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	leads := g.leading.on && g.leading.term == g.term
	follows := g.follows.leader != 0 && g.follows.term == g.term
	return leads || follows && g.follows.leader != sender
}

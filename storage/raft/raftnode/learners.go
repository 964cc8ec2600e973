package raftnode

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// votersFirst is a transport that lets only voters be elected, and sends learners no entries before the leader serves.
//
// A learner never campaigns, but it refuses its vote to a shorter log. A former leader that alone has the learner's
// promotion needs that vote. If the learner were the only one to get the first entry of a later term, it would refuse
// the former leader, which in turn refuses a voter that is behind, and nobody would be elected. Once the leader serves, a
// quorum of the voters has an entry of its term, and one of them can win without the learner.
type votersFirst struct {
	Transport
	node *Node
}

// RequestVote implements raft.Transport. After a TimeoutNow, raft campaigns even as a learner, and a learner that led could
// not be promoted. An answer with a newer term makes it a follower again.
func (t votersFirst) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.node.raft.Load() == nil || !t.node.Votes() {
		*resp = raft.RequestVoteResponse{RPCHeader: req.RPCHeader, Term: req.Term + 1}
		return nil
	}
	return t.Transport.RequestVote(id, to, req, resp)
}

// AppendEntries implements raft.Transport. It also holds back requests without entries, except for heartbeats, because
// raft would open a pipeline after one.
func (t votersFirst) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if heartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0; !heartbeat {
		if err := t.node.awaitTurnOf(id, req.Term); err != nil {
			return err
		}
	}
	return t.Transport.AppendEntries(id, to, req, resp)
}

// awaitTurnOf returns at once for a voter, and for other members when this one serves in the term. It fails if that
// leadership ends first.
func (n *Node) awaitTurnOf(member raft.ServerID, term uint64) error {
	for {
		changed := n.leader.Changed.Wait()
		if l := n.leadership.current.Load(); l != nil && l.Term == term && l.serves.Load() {
			return nil
		}
		if n.raft.Load() != nil && slices.Contains(n.Voters(), raftnet.ParsePeer(member)) {
			return nil
		}
		if leader, now := n.Leader(); leader != n.opts.Self || now != term {
			return raft.ErrLeadershipLost
		}
		select {
		case <-changed:
		case <-n.life.Done():
			return raft.ErrRaftShutdown
		}
	}
}

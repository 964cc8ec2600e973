package raftnode

import (
	"time"

	"github.com/hashicorp/raft"
)

// candidacy is a transport that makes a candidate forget a silent leader.
//
// After a TimeoutNow, raft stays a candidate even if it gets entries from the winner of its term, but it notes that
// leader. Only a follower ever forgets a leader. So if the winner fails before the election timeout, the candidate
// refuses all pre-votes from then on, and if its own log is too short to win, the remaining quorum elects nobody.
type candidacy struct {
	Transport
	leaderIsSilent func() bool
}

// RequestPreVote implements raft.WithPreVote. An answer with a newer term makes raft a follower without a leader.
func (c candidacy) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if c.leaderIsSilent() {
		*resp = raft.RequestPreVoteResponse{RPCHeader: req.RPCHeader, Term: req.Term + 1}
		return nil
	}
	return c.Transport.RequestPreVote(id, to, req, resp)
}

// leaderIsSilent says whether raft names a leader that a follower would have given up by now.
func (n *Node) leaderIsSilent() bool {
	leader, _ := n.Leader()
	return leader != 0 && time.Since(n.LeaderHeard()) > n.opts.Times.Heartbeat
}

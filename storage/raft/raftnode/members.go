package raftnode

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// enqueueTimeout bounds the wait until raft takes a change of the members. It takes one at a time.
const enqueueTimeout = 10 * time.Second

// Configuration returns the newest configuration in the log, committed or not.
func (n *Node) Configuration() raft.Configuration {
	return n.raft.Load().GetConfiguration().Configuration()
}

// Members returns the voters and learners of the newest configuration.
func (n *Node) Members() (voters, learners []backend.ServerID) { return MembersOf(n.Configuration()) }

// Voters returns the voters of the newest configuration.
func (n *Node) Voters() []backend.ServerID {
	voters, _ := n.Members()
	return voters
}

// Votes says whether this member is a voter of the newest configuration.
func (n *Node) Votes() bool { return slices.Contains(n.Voters(), n.opts.Self) }

// Alone says whether this member is the only voter.
func (n *Node) Alone() bool {
	voters := n.Voters()
	return len(voters) == 1 && voters[0] == n.opts.Self
}

// MembersOf returns the voters and learners of a configuration.
func MembersOf(c raft.Configuration) (voters, learners []backend.ServerID) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, raftnet.ParsePeer(s.ID))
		} else {
			learners = append(learners, raftnet.ParsePeer(s.ID))
		}
	}
	return voters, learners
}

// configure passes the newest configuration on.
func (n *Node) configure() {
	n.configureMu.Lock()
	defer n.configureMu.Unlock()
	conf := n.Configuration()
	voters, _ := MembersOf(conf)
	n.opts.Links.Configure(voters)
	if n.opts.Configured != nil {
		n.opts.Configured(conf)
	}
	n.leader.Changed.Wake()
}

// AddLearner adds a member without a vote, or changes the address of a member.
func (n *Node) AddLearner(ctx context.Context, id backend.ServerID, address raft.ServerAddress) error {
	return n.changed(ctx, n.raft.Load().AddNonvoter(raftnet.PeerID(id), address, 0, enqueueTimeout))
}

// AddVoter gives a member a vote, or changes the address of a voter.
func (n *Node) AddVoter(ctx context.Context, id backend.ServerID, address raft.ServerAddress) error {
	return n.changed(ctx, n.raft.Load().AddVoter(raftnet.PeerID(id), address, 0, enqueueTimeout))
}

// Remove removes a member.
func (n *Node) Remove(ctx context.Context, id backend.ServerID) error {
	return n.changed(ctx, n.raft.Load().RemoveServer(raftnet.PeerID(id), 0, enqueueTimeout))
}

// changed waits for a change of the members until ctx ends, and gives the result to the links. The caller must
// make one change at a time: only the quorums of consecutive configurations are sure to intersect.
func (n *Node) changed(ctx context.Context, change raft.Future) error {
	defer n.configure()
	return await(ctx, change)
}

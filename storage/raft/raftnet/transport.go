package raftnet

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// AppendEntries implements raft.Transport. Heartbeats are answered here. Other requests wait for a
// link if there is none, because raft backs off for seconds after a few failures.
func (g *Group) AppendEntries(id raft.ServerID, _ raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	to := ParsePeer(id)
	if isHeartbeat(args) {
		return g.answerHeartbeat(to, args, resp)
	}
	p, err := g.net.known(to)
	if err != nil {
		return err
	}
	offered := len(args.Entries)
	size, err := fitAppend(args, p.portion.bytes())
	if err != nil {
		return err
	}
	l, err := g.dataLink(to, appendTimeout)
	if err != nil {
		return err
	}
	c := &call{append: resp}
	commit, began := g.durableCommit(args.LeaderCommitIndex), time.Now()
	err = g.roundTrip(l, typeAppend, c, appendTimeout, func(m *message) { putAppend(m, args, commit) })
	p.portion.note(size, offered-len(args.Entries), time.Since(began), err)
	if err == nil && resp.Term > args.Term {
		g.mu.Lock()
		g.adoptTermLocked(resp.Term)
		g.mu.Unlock()
	}
	return err
}

// adoptTermLocked makes raft move to a newer term, such as one that a follower has answered with. Raft ignores the term
// in the answer to a heartbeat. After other answers it steps down, but it learns terms only from voters, so a learner
// in a much higher term would depose one leader after the other. adoptTermLocked therefore gives raft a request for a
// vote in that term, with an empty log, which raft never grants.
func (g *Group) adoptTermLocked(term uint64) {
	if term <= max(g.term, g.votes.adopted) {
		return
	}
	in := g.net.newInbound(g, nil, typeVote, 0)
	in.term = term
	in.rpc.Command = &raft.RequestVoteRequest{RPCHeader: headerOf(g.net.opts.Self), Term: term, LeadershipTransfer: true}
	if g.inbox.put(in) != nil {
		in.free()
		return
	}
	g.votes.unanswered++
	g.votes.adopted = term
}

// durableCommit returns the commit index that followers may get. It is at most what is durable
// here: followers must not apply entries that this replica may lose.
func (g *Group) durableCommit(index uint64) uint64 {
	if g.gate != nil {
		index = min(index, g.gate.Durable())
	}
	return index
}

// TimeoutNow implements raft.Transport. It releases the lease first.
func (g *Group) TimeoutNow(id raft.ServerID, _ raft.ServerAddress, _ *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	ctx, cancel := context.WithTimeout(g.net.ctx, g.net.times.RoundTrip)
	defer cancel()
	g.Release(ctx)
	_, err := g.control(ParsePeer(id), typeTimeoutNow, g.net.times.Step, func(*message) {})
	resp.RPCHeader = responseHeader
	return err
}

package copyset

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// lossyNet loses the entries for some members. These still get heartbeats, and take part in elections.
type lossyNet struct {
	groupNet
	losers *atomic.Pointer[[]backend.ServerID]
}

func (n lossyNet) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if len(req.Entries) > 0 && slices.Contains(*n.losers.Load(), raftnet.ParsePeer(id)) {
		return fmt.Errorf("%w: the test has lost the request", backend.ErrUnreachable)
	}
	return n.groupNet.AppendEntries(id, to, req, resp)
}

func (lossyNet) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// lossyRig has the voters 1 to 3, and the learner 4, which has caught up.
type lossyRig struct {
	*rig
	losers atomic.Pointer[[]backend.ServerID]
}

func newLossyRig(t *testing.T) *lossyRig {
	g := &lossyRig{rig: newRig(t, 3, nil)}
	g.loseFor()
	g.add(4)
	for _, m := range g.members {
		g.restart(m)
	}
	g.must(g.leader().replica.Load().node.AddLearner(t.Context(), 4, raftnet.PeerAddress(4)))
	g.awaitAllApplied()
	return g
}

func (g *lossyRig) loseFor(ids ...backend.ServerID) { g.losers.Store(&ids) }

func (g *lossyRig) restart(m *member) {
	g.stop(m.id)
	g.prepare(m)
	m.net = lossyNet{m.net, &g.losers}
	g.must(g.open(m))
}

// The first leader fails with the learner's promotion in its log alone. Its successor commits nothing, and is lost for
// good. The third voter is too far behind to win, so the first leader must, and by its log it needs the learner's vote.
func TestLearnerCanVoteForALeaderThatHasPromotedItAlone(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newLossyRig(t)
		first, learner := g.leader(), g.members[4]
		node, behind := first.replica.Load().node, g.members[first.id%3+1]
		successor := g.third(first, behind)
		g.loseFor(behind.id)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.until("the learner has the write", func() bool { return learner.replica.Load().node.LastIndex() == node.LastIndex() })

		g.loseFor(behind.id, successor.id, learner.id)
		go func() { _ = node.AddVoter(t.Context(), learner.id, raftnet.PeerAddress(learner.id)) }()
		g.until("the promotion is in the leader's log", func() bool { return len(node.Voters()) == 4 })
		time.Sleep(100 * time.Millisecond)
		g.stop(first.id)
		g.loseFor(behind.id)
		g.until("there is a successor", successor.replica.Load().node.Leading)
		time.Sleep(time.Second)
		g.stop(successor.id)

		g.loseFor()
		g.restart(first)
		g.leader()
		c.write(1, 512, pattern(2, 512))
		c.want(1, 0, append(pattern(1, 512), pattern(2, 512)...))
	})
}

// A learner that led could never be promoted, so its move would not end. The voters admit it as a candidate if its log
// is longer than theirs.
func TestLearnerThatIsToldToCampaignIsNotElected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newLossyRig(t)
		leader, learner := g.leader(), g.members[4].replica.Load()
		g.loseFor(1, 2, 3)
		last := learner.node.LastIndex()
		go func() { _ = leader.replica.Load().node.Barrier() }()
		g.until("the learner has the longest log", func() bool { return learner.node.LastIndex() > last })
		g.must(raftnode.Campaign(leader.net, leader.id, 4))
		time.Sleep(time.Second)
		g.loseFor()
		if g.leader().id == 4 {
			t.Error("the learner leads")
		}
		g.client(1).write(1, 0, pattern(1, 512))
	})
}

func TestClaimOfALearnerLeavesTheLeaderAlone(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newLossyRig(t)
		time.Sleep(time.Minute) // a new leader ignores all claims
		leader, learner := g.leader(), g.members[4]
		term := leader.replica.Load().node.Term()
		if err := learner.replica.Load().TransferLeadership(t.Context(), 4); !errors.Is(err, backend.ErrBusy) {
			t.Errorf("the claim: %v, want that the learner is busy", err)
		}
		g.must(learner.net.Claim(leader.id)) // as a learner of an older release does
		time.Sleep(5 * time.Second)
		if now := g.leader(); now != leader || now.replica.Load().node.Term() != term {
			t.Errorf("after the claim, %v leads in term %d instead of %v in term %d", now.id, now.replica.Load().node.Term(), leader.id, term)
		}
	})
}

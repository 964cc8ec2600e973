package copyset

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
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

// The first leader fails with the learner's promotion in its log alone. Its successor commits nothing, and is lost for
// good. The third voter is too far behind to win, so the first leader must, and by its log it needs the learner's vote.
func TestLearnerCanVoteForALeaderThatHasPromotedItAlone(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		var losers atomic.Pointer[[]backend.ServerID]
		loseFor := func(ids ...backend.ServerID) { losers.Store(&ids) }
		loseFor()
		restart := func(m *member) {
			g.stop(m.id)
			g.prepare(m)
			m.net = lossyNet{m.net, &losers}
			g.must(g.open(m))
		}
		learner := g.add(4)
		for _, m := range g.members {
			restart(m)
		}
		first := g.leader()
		node := first.replica.Load().node
		behind := g.members[first.id%3+1]
		successor := g.third(first, behind)
		g.must(node.AddLearner(t.Context(), learner.id, raftnet.PeerAddress(learner.id)))
		g.awaitAllApplied()
		loseFor(behind.id)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.until("the learner has the write", func() bool { return learner.replica.Load().node.LastIndex() == node.LastIndex() })

		loseFor(behind.id, successor.id, learner.id)
		go func() { _ = node.AddVoter(t.Context(), learner.id, raftnet.PeerAddress(learner.id)) }()
		g.until("the promotion is in the leader's log", func() bool { return len(node.Voters()) == 4 })
		time.Sleep(100 * time.Millisecond)
		g.stop(first.id)
		loseFor(behind.id)
		g.until("there is a successor", successor.replica.Load().node.Leading)
		time.Sleep(time.Second)
		g.stop(successor.id)

		loseFor()
		restart(first)
		g.leader()
		c.write(1, 512, pattern(2, 512))
		c.want(1, 0, append(pattern(1, 512), pattern(2, 512)...))
	})
}

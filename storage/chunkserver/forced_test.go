//go:build planted

package chunkserver

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset"
	"github.com/opencurve/curve-nbd/storage/raft/leadership"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// faultyLinks lose the messages that a transfer needs.
type faultyLinks struct {
	raftnode.Links
	noProbe, noCampaign bool
}

func (l faultyLinks) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if l.noProbe && len(req.Entries) == 0 && req.PrevLogEntry > 0 && req.LeaderCommitIndex == 0 {
		return backend.ErrUnreachable
	}
	return l.Links.AppendEntries(id, to, req, resp)
}

func (l faultyLinks) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	if l.noCampaign {
		return backend.ErrUnreachable
	}
	return l.Links.TimeoutNow(id, to, req, resp)
}

// startWithLinks starts a cluster whose first server has such links, and leads a copyset with one block.
func startWithLinks(t *testing.T, links faultyLinks) (*cluster, *router) {
	raftnode.Instrument = func(_ *raftnode.Node, o raftnode.Options) raftnode.Options {
		if o.Self == 1 {
			links.Links = o.Links
			o.Links = links
		}
		return o
	}
	t.Cleanup(func() { raftnode.Instrument = nil })
	c := startCluster(t, 3, 1, nil)
	r := c.dial()
	c.makeLeader(1)
	r.write(1, 100, 0, 1)
	return c, r
}

// The leader gives up its lease before it makes followers campaign. Here none of them does, and the one that is left
// needs the old leader's vote.
func TestCopysetServesAgainAfterAForcedElectionThatNobodyHolds(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, r := startWithLinks(t, faultyLinks{noCampaign: true})
		c.kill(2)
		began := time.Now()
		raftnode.Of(c.servers[0].replicas.get(1).(*copyset.Replica)).Review(raftnode.Report{Health: leadership.Health{Leaseless: time.Hour}})
		time.Sleep(c.servers[0].times.Step)
		r.wantBlock(1, 100, 0, 1)
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("the read took %v", took)
		}
	})
}

// On a congested link, small messages arrive, but the data links stand still. A transfer probes its target on those.
func TestClaimedLeaderWhoseTransferFailsForcesAnElection(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, r := startWithLinks(t, faultyLinks{noProbe: true})
		for range 4 {
			r.Claim(2, 1)
			time.Sleep(time.Second)
		}
		c.leads("the claimant to lead", func(l backend.ServerID) bool { return l == 2 })
		r.wantBlock(1, 100, 0, 1)
	})
}

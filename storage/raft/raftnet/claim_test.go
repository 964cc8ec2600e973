package raftnet

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// A deposed leader that goes on handing over may choose its own successor as the target.
func TestLeaderKeepsItsTermWhenToldToStandForElection(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, nil)
		leader := c.leader(0)
		c.lease(leader, 0)
		term := leader.replicas[0].raft.CurrentTerm()

		sender := c.servers[leader.id%3]
		request := &raft.TimeoutNowRequest{RPCHeader: headerOf(sender.id)}
		if err := sender.replicas[0].group.TimeoutNow(PeerID(leader.id), "", request, &raft.TimeoutNowResponse{}); err == nil {
			t.Error("the leader obeys")
		}
		time.Sleep(5 * time.Second)
		if now := c.leader(0).replicas[0].raft.CurrentTerm(); now != term {
			t.Errorf("the term went from %d to %d", term, now)
		}
	})
}

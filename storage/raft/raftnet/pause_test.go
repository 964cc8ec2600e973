package raftnet

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// pausingCluster has one group, and a network that can be cut.
func pausingCluster(t *testing.T) (*cluster, *muffler) {
	m := newMuffler()
	return newCluster(t, 3, 1, func(c *cluster) {
		c.dial, c.opts = m.dial, func(o *Options) { o.Rest = 200 * time.Millisecond }
		c.tune = func(conf *raft.Config) {
			conf.CommitTimeout, conf.LeaderLeaseTimeout = 20*time.Millisecond, conf.HeartbeatTimeout
		}
	}), m
}

// pausedLeader waits for a leader that replicates to nobody.
func (c *cluster) pausedLeader() (l *server) {
	c.t.Helper()
	eventually(c.t, "a pause", func() bool {
		l = c.leader(0)
		return l.net.Stats().Paused == 2
	})
	return l
}

func TestLeaderStaysThroughAPause(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := pausingCluster(t)
		l := c.pausedLeader()
		term := l.replicas[0].raft.CurrentTerm()
		time.Sleep(10 * c.config(l.id).LeaderLeaseTimeout)
		if paused, now := l.net.Stats().Paused, l.replicas[0].raft.CurrentTerm(); paused != 2 || now != term {
			t.Errorf("%d followers pause in term %d, want 2 in term %d", paused, now, term)
		}
	})
}

func TestLeaderThatIsCutOffDuringAPauseStepsDown(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, m := pausingCluster(t)
		l := c.pausedLeader()
		m.silence(l.id, true)
		defer m.silence(l.id, false)
		eventually(t, "it steps down", func() bool { return l.replicas[0].raft.State() != raft.Leader && l.net.Stats().Paused == 0 })
		next, _ := c.newLeader(l, 0)
		c.lease(next, 0)
	})
}

func TestNoPauseBeforeTheFollowerKnowsOfEveryCommit(t *testing.T) {
	for _, tc := range []struct {
		name   string
		commit uint64
		pauses bool
	}{{"all is committed", 7, true}, {"the last entry is not", 6, false}} {
		g := &Group{net: &Net{opts: Options{Rest: time.Second}}, term: 3, leading: leading{on: true, term: 3}}
		g.voters, g.memberLocked(2).supports = append(g.voters, 2), 3
		paused := false
		for range pauseAfter {
			paused = g.beginPause(2, &future{args: &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 7}, commit: tc.commit}) != nil
		}
		if paused != tc.pauses {
			t.Errorf("%s: pauses %v, want %v", tc.name, paused, tc.pauses)
		}
	}
}

package copyset

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// Two survivors are a quorum of the three voters in the newest configuration, but not of the four before it. Only one
// of them has that configuration, and it has not heard that the entry is committed.
func TestQuorumOfAConfigurationThatIsNotAppliedElectsALeader(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 4, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, BlockBytes))
		g.awaitAllApplied()
		leader := g.leader()
		absent := g.members[leader.id%4+1]
		removed := g.members[absent.id%4+1]
		g.stop(absent.id)
		g.must(leader.replica.Load().node.Remove(t.Context(), removed.id))
		g.stop(leader.id)
		g.stop(removed.id)

		g.start(absent, nil)
		c.want(1, 0, pattern(1, BlockBytes))
	})
}

// A leader whose disk hangs cannot store the new term, so it may go on handing over long after it was deposed.
func TestDeposedLeaderCannotForceAnElection(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		old, leader := g.leader(), g.follower()
		g.makeLeader(leader)
		g.client(1).write(1, 0, pattern(1, BlockBytes))
		g.awaitAllApplied()
		term := leader.replica.Load().Status().Term

		if err := raftnode.Campaign(old.replica.Load().net, old.id, g.third(old, leader).id); err == nil {
			t.Error("a follower of the new leader obeys the old one")
		}
		time.Sleep(5 * time.Second)
		if now := g.leader().replica.Load().Status().Term; now != term {
			t.Errorf("the term went from %d to %d", term, now)
		}
	})
}

// One of four voters is down, and two cannot reach each other. Only the leader that is to leave can win an election.
func TestLeaderThatCannotBeReplacedServesBetweenItsTriesToLeave(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newFakeRig(t, 4, nil)
		leader := g.leader()
		r := leader.replica.Load()
		want := []backend.ServerID{leader.id%4 + 1, (leader.id+1)%4 + 1, (leader.id+2)%4 + 1}
		g.awaitAllApplied()
		g.isolate(g.members[want[0]])
		g.unlink(g.members[want[1]], g.members[want[2]])

		terms := map[uint64]bool{}
		reconcile := func(limit time.Duration) {
			for end := time.Now().Add(limit); time.Now().Before(end) && g.leader() == leader; time.Sleep(100 * time.Millisecond) {
				terms[r.Status().Term] = true
				_, _ = r.Reconcile(t.Context(), want, nil) // the terms show the outcome
			}
		}
		reconcile(30 * time.Second)
		if len(terms) < 2 || len(terms) > 5 {
			t.Errorf("the leader had %d terms in 30 s, want 2 to 5", len(terms))
		}
		g.link(g.members[want[1]], g.members[want[2]])
		reconcile(2 * time.Minute)
		if g.leader() == leader {
			t.Error("the leader stays although another one can be elected")
		}
	})
}

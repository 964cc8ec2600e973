package raftnet

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// oneRaft returns a cluster in term 1 in which only server 1 runs raft, and the links of the other two.
func oneRaft(t *testing.T) (r *replica, second, third *Group) {
	c := newCluster(t, 3, 0, nil)
	r = c.replica(c.servers[0], 0, raft.NewInmemStore(), true)
	c.servers[0].replicas = append(c.servers[0].replicas, r)
	second, third = c.servers[1].net.Group(1, nil), c.servers[2].net.Group(1, nil)
	second.Configure(c.voters)
	third.Configure(c.voters)
	return r, second, third
}

// A candidate hears its silent leader again, and the goroutine with that heartbeat stands still inside raft
// while a request for a vote arrives. See hashicorp/raft#695.
func TestTermDoesNotGoBack(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		r, oldLeader, newLeader := oneRaft(t)
		oldLeader.Lead(1)
		eventually(t, "it follows", func() bool { _, id := r.raft.LeaderWithID(); return id == PeerID(2) })
		oldLeader.Follow()
		eventually(t, "it asks for pre-votes", func() bool { return r.raft.State() == raft.Candidate })
		var once atomic.Bool
		inside := make(chan struct{})
		r.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
			if o.Data == raft.Follower && !once.Swap(true) {
				close(inside)
				time.Sleep(800 * time.Millisecond) // longer than the promise that holds the vote back
			}
			return false
		}))
		oldLeader.Lead(1)
		<-inside
		oldLeader.Follow()
		var vote raft.RequestVoteResponse
		err := newLeader.RequestVote(PeerID(1), "", &raft.RequestVoteRequest{Term: 2, LastLogIndex: 1, LastLogTerm: 1, LeadershipTransfer: true}, &vote)
		if err != nil || !vote.Granted {
			t.Fatalf("vote: %+v, %v", vote, err)
		}
		time.Sleep(time.Second)
		stored, _ := r.log.GetUint64([]byte("CurrentTerm"))
		var answer raft.AppendEntriesResponse
		entry := []*raft.Log{{Index: 2, Term: 1, Type: raft.LogCommand}}
		err = oldLeader.AppendEntries(PeerID(1), "", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, Entries: entry}, &answer)
		if err != nil || answer.Success || stored != 2 {
			t.Errorf("after its vote in term 2, the replica has term %d on disk and %d in memory, and accepts an entry of term 1: %v (%v)",
				stored, r.raft.CurrentTerm(), answer.Success, err)
		}
	})
}

// A replica that starts without a leader skips up to 2^24 terms. Nobody asks a learner for its vote.
func TestLeaderAdoptsTheNewerTermOfALearner(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const newer = 1 << 24
		c := newCluster(t, 3, 0, nil)
		c.voters = []backend.ServerID{1}
		ahead := raft.NewInmemStore()
		if err := ahead.SetUint64([]byte("CurrentTerm"), newer); err != nil {
			t.Fatal(err)
		}
		voter, learner := c.replica(c.servers[0], 0, raft.NewInmemStore(), true), c.replica(c.servers[1], 0, ahead, false)
		c.servers[0].replicas, c.servers[1].replicas = []*replica{voter}, []*replica{learner}
		eventually(t, "a leader", func() bool { return voter.raft.State() == raft.Leader })
		voter.raft.AddNonvoter(PeerID(2), PeerAddress(2), 0, 0)
		eventually(t, "the learner follows", func() bool { return learner.raft.LastIndex() > 0 })
	})
}

// An idle leader sends no request that the follower could refuse. Only its pings show the newer term.
func TestIdleLeaderAdoptsTheNewerTermOfAFollower(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := pausingCluster(t)
		old := c.pausedLeader()
		ahead := c.servers[old.id%3]
		g := ahead.replicas[0].group
		g.mu.Lock()
		g.adoptTermLocked(g.term + 1) // as after an election whose requests were lost
		g.mu.Unlock()
		time.Sleep(time.Millisecond)
		eventually(t, "all follow one leader", func() bool {
			_, known := ahead.replicas[0].raft.LeaderWithID()
			return known == PeerID(c.leader(0).id)
		})
	})
}

func TestFollowerCommitsNothingThatTheRequestHasNotCompared(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		r, oldLeader, newLeader := oneRaft(t)
		var answer raft.AppendEntriesResponse
		uncommitted := []*raft.Log{{Index: 2, Term: 1, Type: raft.LogCommand}}
		err := oldLeader.AppendEntries(PeerID(1), "", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, Entries: uncommitted}, &answer)
		if err != nil || !answer.Success {
			t.Fatal(answer, err)
		}
		err = newLeader.AppendEntries(PeerID(1), "", &raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 1, PrevLogTerm: 1, LeaderCommitIndex: 2}, &answer)
		if commit := r.raft.CommitIndex(); err != nil || !answer.Success || commit != 1 {
			t.Errorf("the commit index is %d, but only entry 1 is known to match: %+v, %v", commit, answer, err)
		}
	})
}

package raftnet

import (
	"bytes"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// waitingCalls has the second group of a pair make each call that can wait for long. The channels get the results.
func waitingCalls(t *testing.T, p *pair) map[string]chan error {
	g := p.groups[1]
	g.campaigning(0)
	g.mu.Lock()
	g.follows.promise = promise{until: g.net.now().add(time.Hour), to: 1} // as if a leader kept renewing it
	g.mu.Unlock()
	results := map[string]chan error{}
	for name, call := range map[string]func() error{
		"vote": func() error {
			return g.RequestVote("1", "1", &raft.RequestVoteRequest{RPCHeader: headerOf(2), Term: 3}, &raft.RequestVoteResponse{})
		},
		"pre-vote": func() error {
			return g.RequestPreVote("1", "1", &raft.RequestPreVoteRequest{RPCHeader: headerOf(2), Term: 9}, &raft.RequestPreVoteResponse{})
		},
	} {
		result := make(chan error, 1)
		results[name] = result
		go func() { result <- call() }()
	}
	eventually(t, "the calls wait", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return g.votes.term == 3 && g.standingLocked()
	})
	return results
}

func wantFailure(t *testing.T, name string, result chan error) {
	t.Helper()
	select {
	case err := <-result:
		if err == nil {
			t.Errorf("the %s has succeeded", name)
		}
	case <-time.After(testTimeout):
		t.Errorf("the %s still waits", name)
	}
}

// Raft is restarted after an installation, and its shutdown waits for all its calls. A call that waited for ever
// would leave the replica without a raft.
func TestNoCallOutlivesARaftThatHasInstalledASnapshot(t *testing.T) {
	p := newPair(t, [2]Gate{})
	p.follow(t, nil)
	results := waitingCalls(t, p)
	installed := make(chan func(), 1)
	g := p.groups[1]
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer dead.Close()
	g.net.addPeer(3).setAddress(dead.Addr().String()) // a follower from the time when it led, which does not answer
	replication := make(chan error, 1)
	go func() {
		replication <- g.AppendEntries("3", "3", &raft.AppendEntriesRequest{RPCHeader: headerOf(2), Term: 1, PrevLogEntry: 1, PrevLogTerm: 1}, &raft.AppendEntriesResponse{})
	}()
	g.OnInstalled(func(resume func()) { installed <- resume })
	req := &raft.InstallSnapshotRequest{RPCHeader: headerOf(1), Term: 2, SnapshotVersion: 1}
	if err := p.groups[0].InstallSnapshot("2", "2", req, &raft.InstallSnapshotResponse{}, bytes.NewReader(nil)); err != nil {
		t.Fatal(err)
	}
	resume := <-installed
	select {
	case <-replication:
	case <-time.After(appendTimeout / 2):
		t.Error("the replication to a dead follower still waits for a link")
	}
	for name, result := range results {
		wantFailure(t, name, result)
	}
	g.campaigning(0)
	late := make(chan error, 1)
	go func() {
		late <- g.RequestPreVote("1", "1", &raft.RequestPreVoteRequest{RPCHeader: headerOf(2), Term: 9}, &raft.RequestPreVoteResponse{})
	}()
	wantFailure(t, "pre-vote that began after the installation", late)

	resume()
	go func() {
		r := <-p.groups[0].Consumer()
		r.Respond(&raft.TimeoutNowResponse{}, nil)
	}()
	if err := g.TimeoutNow("1", "1", &raft.TimeoutNowRequest{RPCHeader: headerOf(2)}, &raft.TimeoutNowResponse{}); err != nil {
		t.Errorf("a call of the new raft: %v", err)
	}
}

// The winner keeps renewing the promise that the candidate's requests wait for.
func TestCandidateStopsAskingForVotesWhenItFollowsTheWinner(t *testing.T) {
	p := newPair(t, [2]Gate{})
	p.follow(t, nil)
	results := waitingCalls(t, p)
	if err := p.groups[0].AppendEntries("2", "2", &raft.AppendEntriesRequest{RPCHeader: headerOf(1), Term: 3}, &raft.AppendEntriesResponse{}); err != nil {
		t.Fatal(err)
	}
	g := p.groups[1]
	g.mu.Lock()
	g.changed.Wake() // a real promise would be looked at again within its length
	g.mu.Unlock()
	wantFailure(t, "vote", results["vote"])
}

package raftnode

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// noSupport is a group in which no other member grants a pre-vote.
type noSupport struct{ bareLinks }

func (noSupport) RequestPreVote(_ raft.ServerID, _ raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	*resp = raft.RequestPreVoteResponse{Term: req.Term}
	return nil
}

// Member 1 loses an election to member 2, which sends one request and dies. Member 3 has the longer log.
func TestLoserOfAnElectionSupportsTheSuccessorOfADeadWinner(t *testing.T) {
	for _, guarded := range []bool{false, true} { // the library alone does not
		t.Run(fmt.Sprint("guarded ", guarded), virtual.Test(func(t *testing.T) {
			b := prepareBare(t, hooks{vote: func(_ *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) { resp.Granted = false }})
			var running atomic.Pointer[raft.Raft]
			links := candidacy{noSupport{bareLinks{b.InmemTransport, b}}, func() bool {
				_, leader := running.Load().LeaderWithID()
				return guarded && leader != ""
			}}
			rf, err := raft.NewRaft(b.config(), bareMachine{b}, b.InmemStore, b.InmemStore, b.snapshots, links)
			b.must(err)
			running.Store(rf)
			defer func() { b.must(rf.Shutdown().Error()) }()

			ask[raft.TimeoutNowResponse](b, &raft.TimeoutNowRequest{RPCHeader: from(1)})
			ask[raft.AppendEntriesResponse](b, appendFrom2(2, 1, 1))
			time.Sleep(10 * testHeartbeat)
			req := &raft.RequestPreVoteRequest{RPCHeader: from(3), Term: rf.CurrentTerm() + 1, LastLogIndex: 2, LastLogTerm: 2}
			if granted := ask[raft.RequestPreVoteResponse](b, req).Granted; granted != guarded {
				t.Errorf("the pre-vote is granted: %v", granted)
			}
		}))
	}
}

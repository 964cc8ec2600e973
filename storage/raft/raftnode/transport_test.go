package raftnode

import (
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// linkTo sends requests to a follower.
type linkTo struct {
	Transport
	follower *bare
}

func (l linkTo) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	*resp = *ask[raft.AppendEntriesResponse](l.follower, req)
	return nil
}

// The follower has the entries up to 10 of term 1, and has compacted those up to 8. The leader's log ends at 12.
func TestFollowerThatHasCompactedARequestAcceptsIt(t *testing.T) {
	entries := func(first, last, newTermFrom uint64) (all []*raft.Log) {
		for index := first; index <= last; index++ {
			all = append(all, &raft.Log{Index: index, Term: 1})
			if index >= newTermFrom {
				all[len(all)-1].Term = 2
			}
		}
		return all
	}
	for _, c := range []struct {
		name                     string
		first, last, newTermFrom uint64
		accepted                 int // 0 for a rejection
	}{
		{"all entries are compacted", 4, 6, 11, 3},
		{"from the first entry to beyond the follower's last", 1, 12, 11, 10},
		{"the follower's last entry is not the leader's", 4, 12, 10, 0},
	} {
		t.Run(c.name, virtual.Test(func(t *testing.T) {
			follower := newBare(t, hooks{})
			ask[raft.AppendEntriesResponse](follower, appendFrom2(1, 1, 1, entries(2, 10, 11)...))
			follower.must(follower.InmemStore.DeleteRange(1, 8))
			log := raft.NewInmemStore()
			follower.must(log.StoreLogs(entries(1, 12, c.newTermFrom)))
			req := appendFrom2(2, c.first-1, min(c.first-1, 1), entries(c.first, c.last, c.newTermFrom)...)
			if ask[raft.AppendEntriesResponse](follower, req).Success {
				t.Fatal("the library accepts compacted entries by itself: transport.AppendEntries can go")
			}

			var resp raft.AppendEntriesResponse
			follower.must(transport{linkTo{follower: follower}, log}.AppendEntries("1", "1", req, &resp))
			if resp.Success != (c.accepted > 0) || resp.Success && len(req.Entries) != c.accepted {
				t.Errorf("success is %v for %d entries, want %d accepted", resp.Success, len(req.Entries), c.accepted)
			}
		}))
	}
}

// installsCounted is a link that counts raft snapshots instead of sending them.
type installsCounted struct {
	linkTo
	sent *int
}

func (l installsCounted) InstallSnapshot(_ raft.ServerID, _ raft.ServerAddress, _ *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, _ io.Reader) error {
	*l.sent++
	resp.Success = true
	return nil
}

// The follower has the entries up to 10 of term 1, and has compacted those up to 4.
func TestRaftSnapshotIsSentOnlyToAFollowerThatLacksItsEntries(t *testing.T) {
	for _, c := range []struct {
		name        string
		index, term uint64
		sent        int
	}{
		{"the follower has its last entry", 6, 1, 0},
		{"the follower has compacted its last entry", 3, 1, 0},
		{"the follower's log ends before it", 11, 1, 1},
		{"the follower has other entries", 6, 2, 1},
	} {
		t.Run(c.name, virtual.Test(func(t *testing.T) {
			follower, log := newBare(t, hooks{}), raft.NewInmemStore()
			var entries []*raft.Log
			for index := uint64(2); index <= 10; index++ {
				entries = append(entries, &raft.Log{Index: index, Term: 1})
			}
			ask[raft.AppendEntriesResponse](follower, appendFrom2(1, 1, 1, entries...))
			follower.must(follower.InmemStore.DeleteRange(1, 4))
			for index := c.index + 1; index <= 12; index++ {
				follower.must(log.StoreLog(&raft.Log{Index: index, Term: c.term}))
			}

			sent, resp := 0, new(raft.InstallSnapshotResponse)
			req := &raft.InstallSnapshotRequest{RPCHeader: appendFrom2(2, 0, 0).RPCHeader, Term: 2, LastLogIndex: c.index, LastLogTerm: c.term}
			follower.must(transport{installsCounted{linkTo{follower: follower}, &sent}, log}.InstallSnapshot("1", "1", req, resp, nil))
			if sent != c.sent || !resp.Success {
				t.Errorf("%d raft snapshots were sent, want %d; success is %v", sent, c.sent, resp.Success)
			}
		}))
	}
}

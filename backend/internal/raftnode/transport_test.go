package raftnode

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend/internal/virtual"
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

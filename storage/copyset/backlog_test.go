package copyset

import (
	"context"
	"testing"

	"github.com/hashicorp/raft"
)

type countedBytes struct{ n int }

func (c *countedBytes) WaitN(_ context.Context, bytes int) error { c.n += bytes; return nil }

type agreeingNet struct{ groupNet }

func (agreeingNet) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, _ *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	resp.Success = true
	return nil
}

func TestOnlyOldEntriesForALearnerArePaced(t *testing.T) {
	for to, want := range map[raft.ServerID]int{"voter": 0, "learner": 2 * BlockBytes} {
		var paced countedBytes
		r := newReplica(Options{Throttle: &paced}, nil, nil)
		r.members.committedConf.Store(&raft.Configuration{Servers: []raft.Server{{ID: "voter"}, {ID: "learner", Suffrage: raft.Nonvoter}}})
		r.members.confIndex.Store(3)
		var req raft.AppendEntriesRequest
		for i := range uint64(5) {
			req.Entries = append(req.Entries, &raft.Log{Index: i + 1, Data: make([]byte, BlockBytes)})
		}
		if err := (pacedNet{agreeingNet{}, r.members}).AppendEntries(to, "", &req, new(raft.AppendEntriesResponse)); err != nil || paced.n != want {
			t.Errorf("%s: %d bytes were paced, want %d: %v", to, paced.n, want, err)
		}
	}
}

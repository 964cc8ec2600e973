package copyset

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// maxBacklogPause bounds the pause after one request: a log may be much larger than the data that it makes.
const maxBacklogPause = 250 * time.Millisecond

// pacedNet is the net as raft sees it. While the log still has its first entry, a new replica gets no raft
// snapshot, but all entries. That is a copy like any other, and follows the same pace.
type pacedNet struct {
	groupNet
	members *membership
}

// AppendEntries implements raft.Transport. Raft uses no pipeline before a follower has caught up.
func (n pacedNet) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := n.members.awaitRemoval(id, req); err != nil {
		return err
	}
	err := n.groupNet.AppendEntries(id, to, req, resp)
	if err != nil || !resp.Success {
		return err
	}
	if left := n.members.backlogBytes(id, req.Entries); left > 0 {
		ctx, cancel := context.WithTimeout(n.members.ctx, maxBacklogPause)
		defer cancel()
		for left > 0 && n.members.throttle(ctx) == nil {
			left -= BlockBytes
		}
	}
	return nil
}

// backlogBytes is the size of the entries from before a learner was added. Newer ones are never delayed, so that
// it catches up however fast clients write.
func (m *membership) backlogBytes(id raft.ServerID, entries []*raft.Log) (bytes int) {
	conf := m.committedConf.Load()
	if conf == nil || slices.ContainsFunc(conf.Servers, func(s raft.Server) bool { return s.ID == id && s.Suffrage == raft.Voter }) {
		return 0
	}
	for _, e := range entries {
		if e.Index < m.confIndex.Load() {
			bytes += len(e.Data)
		}
	}
	return bytes
}

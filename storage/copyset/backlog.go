package copyset

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// maxBacklogPause bounds the pause after one request, because a log may be much larger than the data that results from
// it.
const maxBacklogPause = 250 * time.Millisecond

// pacedNet wraps the links for raft. While the log still has its first entry, a new replica gets all entries instead of
// a raft snapshot. That loads the disks like any other copy, so pacedNet paces it in the same way.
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

// backlogBytes returns the size of those entries for a learner that precede the last change of the configuration, and 0
// for a voter. Newer entries are never delayed, so that the learner catches up however fast clients write.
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

package copyset

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// A member gets the entry that removes it only when that entry is committed. Otherwise it might be the only survivor
// with the entry when the leader fails. It would then refuse the others its vote, because its log is longer, and would
// not campaign itself, because its own log says that it is no member. If the others need it for their quorum, no leader
// could be elected.

// removal is the removal of a member, until it is committed.
type removal struct {
	member raft.ServerID
	lead   *leadership
	// ended is closed when the removal is committed or has failed.
	ended chan struct{}
}

// commitRemoval removes a member from the configuration. Caller holds mu.
func (m *membership) commitRemoval(l *leadership, id backend.ServerID) error {
	r := &removal{raftnet.PeerID(id), l, make(chan struct{})}
	m.removal.Store(r)
	defer close(r.ended)
	return m.node.Remove(l.Ctx, id)
}

// awaitRemoval holds back a request that may tell a member of its own removal. It fails if the leadership ends first.
func (m *membership) awaitRemoval(to raft.ServerID, req *raft.AppendEntriesRequest) error {
	r := m.removal.Load()
	if r == nil || r.member != to || r.lead.Term != req.Term ||
		!slices.ContainsFunc(req.Entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration }) {
		return nil
	}
	<-r.ended
	return r.lead.Ctx.Err()
}

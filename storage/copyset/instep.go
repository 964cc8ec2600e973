package copyset

import (
	"sync"

	"github.com/hashicorp/raft"
)

// Raft opens a pipeline to a follower once that has caught up, and closes it when the link breaks or the follower
// refuses an entry. So by counting the open pipelines, a leader knows at no cost whether all replicas get its entries.

// countedPipeline is a pipeline that counts in membership.pipelines until it is closed.
type countedPipeline struct {
	raft.AppendPipeline
	members *membership
	to      raft.ServerID
	uncount func()
}

// AppendEntries implements raft.AppendPipeline.
func (p countedPipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.members.awaitRemoval(p.to, req); err != nil {
		return nil, err
	}
	return p.AppendPipeline.AppendEntries(req, resp)
}

// Close implements raft.AppendPipeline.
func (p countedPipeline) Close() error {
	p.uncount()
	return p.AppendPipeline.Close()
}

// AppendEntriesPipeline implements raft.Transport.
func (n pacedNet) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := n.groupNet.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}
	n.members.pipelines.Add(1)
	return countedPipeline{p, n.members, id, sync.OnceFunc(func() { n.members.pipelines.Add(-1) })}, nil
}

// allInStep says whether this leader sends its new entries to all other members.
func (m *membership) allInStep() bool {
	conf := m.committedConf.Load()
	return conf != nil && int(m.pipelines.Load()) >= len(conf.Servers)-1
}

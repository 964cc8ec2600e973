package raftnode

import (
	"io"

	"github.com/hashicorp/raft"
)

// machine is the state machine as raft sees it. A leader may send entries before raft.NewRaft has returned, so
// machine holds them back until the Node's methods can be used.
type machine struct {
	raft.BatchingFSM
	node    *Node
	started chan struct{}
}

// Apply implements raft.FSM.
func (m *machine) Apply(entry *raft.Log) any { return m.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch implements raft.BatchingFSM.
func (m *machine) ApplyBatch(entries []*raft.Log) []any {
	<-m.started
	for _, e := range entries {
		if e.Type == raft.LogConfiguration {
			m.node.configure()
		}
	}
	return m.BatchingFSM.ApplyBatch(entries)
}

// Restore implements raft.FSM.
func (m *machine) Restore(from io.ReadCloser) error {
	<-m.started
	return m.BatchingFSM.Restore(from)
}

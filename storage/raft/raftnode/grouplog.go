package raftnode

import (
	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// SnapshotLog is a log as raft sees it. It also has the last entry of the raft snapshot, as a
// raftnet.Placeholder. Raft itself looks for that entry only if the log is empty. Without SnapshotLog, a follower
// that has to drop all entries behind its raft snapshot would refuse the leader's entries for ever.
type SnapshotLog struct {
	raft.LogStore
	// Snapshot returns the newest raft snapshot, nil for none.
	Snapshot func() *raft.SnapshotMeta
}

var _ raft.MonotonicLogStore = SnapshotLog{}

// IsMonotonic implements raft.MonotonicLogStore: there are no gaps.
func (l SnapshotLog) IsMonotonic() bool { return true }

// GetLog implements raft.LogStore.
func (l SnapshotLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.LogStore.GetLog(index, entry)
	if err != raft.ErrLogNotFound || index < 2 { // the first is a configuration, which raft reads
		return err
	}
	if m := l.Snapshot(); m != nil && m.Index == index {
		*entry = raftnet.Placeholder(index, m.Term)
		return nil
	}
	return err
}

// Align drops the log if it ends before the raft snapshot. That happens after a crash between installing the snapshot
// and removing these entries, and new ones would follow after a gap.
func Align(log raft.LogStore, snapshot *raft.SnapshotMeta) (dropped bool, err error) {
	first, err := log.FirstIndex()
	if err != nil {
		return false, err
	}
	last, err := log.LastIndex()
	if err != nil || last == 0 || snapshot == nil {
		return false, err
	}
	stale := last < snapshot.Index
	if !stale && first <= snapshot.Index {
		var entry raft.Log
		if err := log.GetLog(snapshot.Index, &entry); err != nil {
			return false, err
		}
		stale = entry.Term != snapshot.Term
	}
	if !stale {
		return false, nil
	}
	return true, log.DeleteRange(first, last)
}

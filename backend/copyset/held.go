package copyset

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
)

// The raft library panics when it cannot store its term or a vote, or cannot read an entry. That
// would end the process with all its copysets. So hold keeps raft waiting instead, until nothing
// that it says can reach anybody.

// hold returns nil for no error. Otherwise the replica has failed, and hold returns nil when its links
// are closed.
func (r *Replica) hold(err error) error {
	if err == nil {
		return nil
	}
	r.held.Store(true)
	r.fail(fmt.Errorf("raft log: %w", err))
	<-r.unlinked
	return nil
}

var errHeld = fmt.Errorf("%w: the replica has failed, and its log stays as it is", backend.ErrIO)

// heldLog is the log as raft reads it.
type heldLog struct {
	groupLog
	r *Replica
}

// GetLog implements raft.LogStore.
func (l heldLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.groupLog.GetLog(index, entry)
	if err == nil || errors.Is(err, raft.ErrLogNotFound) || l.r.raft.Load() == nil {
		return err // until raft runs, the error ends Open
	}
	*entry = raft.Log{Index: index, Type: raft.LogNoop}
	return l.r.hold(err)
}

// StoreLogs and DeleteRange implement raft.LogStore. What raft was told by hold is not true, so nothing
// that follows from it may change the log.

func (l heldLog) StoreLogs(logs []*raft.Log) error {
	if l.r.held.Load() {
		return errHeld
	}
	defer l.r.net.Resume()
	return l.groupLog.StoreLogs(logs)
}

func (l heldLog) DeleteRange(first, last uint64) error {
	if l.r.held.Load() {
		return errHeld
	}
	if err := l.r.checkTruncation(first, last); err != nil {
		return err
	}
	return l.groupLog.DeleteRange(first, last)
}

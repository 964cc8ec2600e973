package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// guardedLog is the log as raft sees it. Raft panics when it cannot store its term or a vote, or cannot read an entry.
// That would end the process with all its groups. So hold blocks raft instead, until the links are closed and raft can
// no longer reach another member.
type guardedLog struct {
	SnapshotLog
	ballots   Ballots
	snapshots raft.SnapshotStore
	links     Links
	failed    func(error)

	// starting gets the error during start, and is nil while raft runs.
	starting atomic.Pointer[error]
	// frozen makes StoreLogs and DeleteRange fail, so that the entries stay as they are.
	frozen atomic.Bool
	// working ends when hold is called, so that nobody waits for raft.
	working     context.Context
	stopWorking context.CancelFunc
	// unlinked is closed when the links are.
	unlinked chan struct{}
}

var errFrozen = fmt.Errorf("%w: the replica has failed, and its log stays as it is", backend.ErrIO)

func newGuardedLog(life context.Context, o Options) *guardedLog {
	l := &guardedLog{snapshots: o.Snapshots, links: o.Links, failed: o.Failed, unlinked: make(chan struct{})}
	l.working, l.stopWorking = context.WithCancel(life)
	l.SnapshotLog = SnapshotLog{LogStore: o.Log, Snapshot: l.newestSnapshot}
	l.ballots.StableLog, l.ballots.Hold = o.Log, l.hold
	return l
}

// newestSnapshot returns nil if there is no raft snapshot.
func (l *guardedLog) newestSnapshot() *raft.SnapshotMeta {
	if all, err := l.snapshots.List(); err == nil && len(all) > 0 {
		return all[0]
	}
	return nil
}

// hold reports a failure of the log, blocks until the links are closed, and then returns nil so that raft does not
// panic. It freezes the log first, because raft must store nothing on the basis of that false success. During start it
// only records and returns the error.
func (l *guardedLog) hold(err error) error {
	if logErr := l.starting.Load(); logErr != nil {
		*logErr = err
		return err
	}
	l.frozen.Store(true)
	l.failed(fmt.Errorf("raft log: %w", err))
	l.stopWorking()
	<-l.unlinked
	return nil
}

// start calls raft.NewRaft, and returns the errors of the log as they are. NewRaft panics on some of them, at
// a time when it has started no goroutine yet.
func (l *guardedLog) start(newRaft func() (*raft.Raft, error)) (rf *raft.Raft, err error) {
	var logErr error
	l.starting.Store(&logErr)
	defer func() {
		l.starting.Store(nil)
		if rf == nil && logErr != nil {
			_ = recover()
			err = fmt.Errorf("raft log: %w", logErr)
		}
	}()
	return newRaft()
}

// GetLog implements raft.LogStore.
func (l *guardedLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.SnapshotLog.GetLog(index, entry)
	if err == nil || errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	*entry = raftnet.Placeholder(index, 0)
	return l.hold(err)
}

// StoreLogs implements raft.LogStore.
func (l *guardedLog) StoreLogs(entries []*raft.Log) error {
	if l.frozen.Load() {
		return errFrozen
	}
	defer l.links.Resume()
	return l.SnapshotLog.StoreLogs(entries)
}

// DeleteRange implements raft.LogStore.
func (l *guardedLog) DeleteRange(first, last uint64) error {
	if l.frozen.Load() {
		return errFrozen
	}
	return l.SnapshotLog.DeleteRange(first, last)
}

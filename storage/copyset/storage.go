package copyset

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// groupLog is what a replica needs of its log. *raftlog.Group implements it.
type groupLog interface {
	raft.LogStore
	raft.StableStore
	raft.MonotonicLogStore
	SetAll(...raftlog.Pair) error
	WaitDurable(index uint64) error
	// Bytes is the size of the entries.
	Bytes() int64
	// LastOld is the newest entry that lies more than bytes back in the log that all copysets share.
	LastOld(bytes int64) uint64
}

// snapLog is the log as raft sees it: see raftnode.SnapshotLog.
type snapLog struct {
	groupLog
	snaps *snapshots
}

// GetLog implements raft.LogStore.
func (l snapLog) GetLog(index uint64, entry *raft.Log) error {
	return raftnode.SnapshotLog{LogStore: l.groupLog, Snapshot: l.snaps.newest}.GetLog(index, entry)
}

// raftStorage is what a replica stores for raft: the log, the raft snapshots, and the commit index. Its
// goroutine stores the commit index (committed.go).
type raftStorage struct {
	*core
	log   groupLog
	snaps *snapshots
	// committed is the last entry that is durably recorded as committed.
	committed atomic.Uint64
	// abandoned says that a raft snapshot is still running although its caller has stopped waiting.
	abandoned atomic.Bool
	// historyMu is held while the history is stored. It guards historyUpTo, the last entry for which that was done.
	historyMu   waits.Mutex
	historyUpTo uint64
}

// checkUnreadable refuses to open the replica if an unreadable raft snapshot had data that exists nowhere else. A file
// that a power cut has torn is harmless: then the previous snapshot still exists, or the log begins with the first
// entry, or the leader sends the snapshot again.
func (s *raftStorage) checkUnreadable(first uint64) error {
	from := uint64(0)
	if m := s.snaps.newest(); m != nil {
		from = m.Index
	}
	if cut := storedNumber(s.log, cutKey); first == 0 && cut != 0 {
		first = cut + 1
	}
	if first > from+1 {
		return fmt.Errorf("%w: the log begins at entry %d, the newest readable raft snapshot is of entry %d: the entries between are lost (%v)",
			backend.ErrChecksum, first, from, s.snaps.unreadable)
	}
	if s.snaps.unreadable != nil && from == 0 && first == 0 && !s.snaps.leftover {
		return fmt.Errorf("the only raft snapshot: %w", s.snaps.unreadable)
	}
	return nil
}

// stalledLook is the time between two checks whether a raft snapshot waits for a stalled state machine.
const stalledLook = time.Second

// snapshot takes a raft snapshot and drops the entries that it replaces. The state machine serves the request between
// two entries. If the state machine is waiting for space or for a peer, snapshot returns ErrBusy, so that its caller
// can go on with other copysets.
func (s *raftStorage) snapshot() error {
	errStalled := fmt.Errorf("%w: %v applies no entries at present", backend.ErrBusy, s.opts.ID)
	if s.abandoned.Load() {
		return errStalled
	}
	done := make(chan error, 1)
	if !s.spawn(func() { done <- s.snapshotAndCut() }) {
		return errClosing
	}
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(stalledLook):
		}
		if (s.trouble.Load() != nil || s.installing.Load()) && s.abandoned.CompareAndSwap(false, true) {
			s.spawn(func() { <-done; s.abandoned.Store(false) })
			return errStalled
		}
	}
}

func (s *raftStorage) snapshotAndCut() error {
	if err := s.setTrailing(); err != nil {
		return err
	}
	settled := s.lastSettled()
	if err := s.node.Snapshot(); err != nil {
		return err
	}
	return s.dropOld(settled)
}

// minTrailing is how many entries stay at least, unless they are old.
const minTrailing = 16

// setTrailing sets how many entries the snapshot leaves in the log for followers that are a little
// behind. The limit is in bytes, because an entry may have a few hundred bytes or a megabyte.
func (s *raftStorage) setTrailing() error {
	first, err := s.log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.log.LastIndex()
	if err != nil {
		return err
	}
	bytes := s.log.Bytes()
	if s.opts.TrailingLogs != 0 || last <= first || bytes <= 0 {
		return nil
	}
	keep := float64(s.opts.TrailingBytes()) / float64(bytes)
	s.node.SetTrailing(max(minTrailing, uint64(float64(last-first+1)*keep)))
	return nil
}

// cutKey is the stable value that has the last entry which cut has dropped. Without it, a replica with an
// empty log would not notice that it has lost its raft snapshot.
var cutKey = []byte("LogCutAt")

// dropOld drops the trailing entries that lie too far back in the shared log, and those up to settled. A single old
// entry keeps all later segments in use, including the data of other copysets. Raft's own compaction cannot do this,
// because after a start it waits for a new entry.
func (s *raftStorage) dropOld(settled uint64) error {
	newest := s.snaps.newest()
	if newest == nil {
		return nil
	}
	return s.cut(min(newest.Index, max(settled, s.log.LastOld(s.opts.TrailingWithin()))))
}

// cut drops entries that the newest raft snapshot covers.
func (s *raftStorage) cut(upTo uint64) error {
	first, err := s.log.FirstIndex()
	if err != nil || first == 0 || upTo < first {
		return err
	}
	if err := s.log.SetUint64(cutKey, upTo); err != nil {
		return err
	}
	return s.log.DeleteRange(first, upTo)
}

package copyset

import (
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// Raft never takes back a committed entry, unless the directories of a majority were restored from older copies. Raft
// cannot detect that, and would make the replica that has everything drop the entries that the others lack. So a
// replica stores how far the log was committed, and refuses to delete entries up to there.

// committedKey is the key of the stable value with the stored commit index, which is the last applied entry at the time
// of storing.
var committedKey = []byte("committed")

// storeCommittedEvery is how often the commit index is stored, while it changes.
const storeCommittedEvery = 5 * time.Second

// storedNumber returns one of the replica's numbers, 0 if there is none.
func storedNumber(log interface{ GetUint64([]byte) (uint64, error) }, key []byte) uint64 {
	n, err := log.GetUint64(key)
	if err != nil {
		return 0
	}
	return n
}

// loadCommitted loads the stored commit index. With Options.Ahead it also fails the replica, so that it does not follow
// a leader that lacks committed entries.
func (s *raftStorage) loadCommitted() {
	s.committed.Store(max(storedNumber(s.log, committedKey), s.applied.Load()))
	if s.opts.Ahead {
		s.node.Freeze()
		s.fail(s.divergenceError(0, s.committed.Load()))
	}
}

// runCommitted stores the commit index regularly, and once more when the replica closes.
func (s *raftStorage) runCommitted() {
	stored := make(chan struct{}) // closed when the last write has ended; a disk may hang for long
	close(stored)
	for closing := false; !closing; {
		select {
		case <-waits.NextBeat(storeCommittedEvery):
		case <-s.ctx.Done():
			closing = true
		}
		now := s.applied.Load()
		if now <= s.committed.Load() || s.failure() != nil || !waits.IsClosed(stored) {
			continue
		}
		stored = make(chan struct{})
		go func(stored chan<- struct{}) {
			defer close(stored)
			if s.log.SetUint64(committedKey, now) == nil { // after an error, the next write to the log fails too
				s.committed.Store(now)
			}
		}(stored)
		select {
		case <-stored:
		case <-time.After(storeTimeout):
		}
	}
}

// storeTimeout is how long a replica that closes waits for a disk that may hang.
const storeTimeout = time.Second

// committedLog is a log from which raft cannot delete committed entries, unless a raft snapshot covers them.
type committedLog struct {
	groupLog
	storage *raftStorage
}

// DeleteRange implements raft.LogStore.
func (l committedLog) DeleteRange(first, last uint64) error {
	if err := l.storage.checkTruncation(first, last); err != nil {
		return err
	}
	return l.groupLog.DeleteRange(first, last)
}

// checkTruncation fails the replica, and returns an error, if the range has committed entries that no raft snapshot
// covers.
func (s *raftStorage) checkTruncation(first, last uint64) error {
	if m := s.snaps.newest(); m != nil {
		first = max(first, m.Index+1)
	}
	agreed := max(s.committed.Load(), s.applied.Load())
	if first > min(last, agreed) {
		return nil
	}
	err := s.divergenceError(first, agreed)
	s.fail(err)
	return err
}

// ErrGivenUp is the error of a replica whose copyset has gone on without it, after `copyset recover`. It counts as
// damage.
var ErrGivenUp = fmt.Errorf("%w: the replica was given up when its copyset was recovered", backend.ErrChecksum)

// missedRecovery says whether the copyset was recovered without this replica: its term is in a newer era
// (raftnet.EraTerms) than its last entry.
func (s *raftStorage) missedRecovery() bool {
	h, err := s.history()
	return err == nil && len(h.Terms) > 0 && storedNumber(s.log, []byte(raftnode.KeyTerm))/raftnet.EraTerms > h.era()
}

// divergenceError returns the error that explains why the leader lacks entries that are committed here.
func (s *raftStorage) divergenceError(first, agreed uint64) error {
	if s.missedRecovery() {
		return ErrGivenUp
	}
	s.slog.Error("the others lack changes that they had agreed upon", "from", first, "to", agreed)
	return fmt.Errorf("%w: it has changes that the others have lost: they were set back to older copies. "+
		"To go on from this one, stop their chunkservers, and use `curve-nbd copyset recover %d`", backend.ErrInvalid, uint32(s.opts.ID))
}

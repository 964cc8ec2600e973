package copyset

import (
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// raft never takes back what a majority has agreed upon, unless a majority was set back to older copies of
// its directories. To raft, those are as good as what they were, and the replica that has everything would
// drop what they lack. So a replica remembers how far the group had agreed, and does not give that up.

// committedKey has the last entry that was applied here when it was stored.
var committedKey = []byte("committed")

// storeCommittedEvery is the time between two times that it is stored, while there are changes.
const storeCommittedEvery = 5 * time.Second

// storedNumber returns one of the replica's numbers, 0 if there is none.
func storedNumber(log interface{ GetUint64([]byte) (uint64, error) }, key []byte) uint64 {
	n, err := log.GetUint64(key)
	if err != nil {
		return 0
	}
	return n
}

// loadCommitted also refuses to follow a leader that lacks what was agreed upon: see Options.Ahead.
func (s *raftStorage) loadCommitted() {
	s.committed.Store(max(storedNumber(s.log, committedKey), s.applied.Load()))
	if s.opts.Ahead {
		s.node.Freeze()
		s.fail(s.setBack(0, s.committed.Load()))
	}
}

// runCommitted stores how far the group has agreed, and once more at the end.
func (s *raftStorage) runCommitted() {
	stored := make(chan struct{}) // closed when the last number is; a disk may hang for long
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
			if s.log.SetUint64(committedKey, now) == nil { // else whoever writes to the log finds out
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

// committedLog is a log from which raft cannot delete what the group had agreed upon.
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

// checkTruncation returns an error if entries are to be deleted that the group had agreed upon, and that no
// raft snapshot stands for.
func (s *raftStorage) checkTruncation(first, last uint64) error {
	if m := s.snaps.newest(); m != nil {
		first = max(first, m.Index+1)
	}
	agreed := max(s.committed.Load(), s.applied.Load())
	if first > min(last, agreed) {
		return nil
	}
	err := s.setBack(first, agreed)
	s.fail(err)
	return err
}

// ErrGivenUp is the damage of a replica without which its copyset has gone on.
var ErrGivenUp = fmt.Errorf("%w: the replica was given up when its copyset was recovered", backend.ErrChecksum)

// missedRecovery says whether this replica has heard of an era of which it has no entry.
func (s *raftStorage) missedRecovery() bool {
	h, err := s.history()
	return err == nil && len(h.Terms) > 0 && storedNumber(s.log, []byte(raftnode.KeyTerm))/raftnet.EraTerms > h.era()
}

// setBack returns why the leader lacks changes that were agreed upon here.
func (s *raftStorage) setBack(first, agreed uint64) error {
	if s.missedRecovery() {
		return ErrGivenUp
	}
	s.slog.Error("the others lack changes that they had agreed upon", "from", first, "to", agreed)
	return fmt.Errorf("%w: it has changes that the others have lost: they were set back to older copies. "+
		"To go on from this one, stop their chunkservers, and use `curve-nbd copyset recover %d`", backend.ErrInvalid, uint32(s.opts.ID))
}

package copyset

import (
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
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
func (r *Replica) loadCommitted() {
	r.committed.Store(max(storedNumber(r.log, committedKey), r.applied.Load()))
	if r.opts.Ahead {
		r.node.Freeze()
		r.fail(r.setBack(0, r.committed.Load()))
	}
}

// runCommitted stores how far the group has agreed, and once more at the end.
func (r *Replica) runCommitted() {
	stored := make(chan struct{}) // closed when the last number is; a disk may hang for long
	close(stored)
	for closing := false; !closing; {
		select {
		case <-beat.Next(storeCommittedEvery):
		case <-r.closing:
			closing = true
		}
		now := r.applied.Load()
		if now <= r.committed.Load() || r.failure() != nil {
			continue
		}
		select {
		case <-stored:
		default:
			continue
		}
		stored = make(chan struct{})
		go func(stored chan<- struct{}) {
			defer close(stored)
			if r.log.SetUint64(committedKey, now) == nil { // else whoever writes to the log finds out
				r.committed.Store(now)
			}
		}(stored)
		select {
		case <-stored:
		case <-time.After(storePatience):
		}
	}
}

// storePatience is how long a replica that closes waits for a disk that may hang.
const storePatience = time.Second

// committedLog is a log from which raft cannot delete what the group had agreed upon.
type committedLog struct {
	groupLog
	r *Replica
}

// DeleteRange implements raft.LogStore.
func (l committedLog) DeleteRange(first, last uint64) error {
	if err := l.r.checkTruncation(first, last); err != nil {
		return err
	}
	return l.groupLog.DeleteRange(first, last)
}

// checkTruncation returns an error if entries are to be deleted that the group had agreed upon, and that no
// raft snapshot stands for.
func (r *Replica) checkTruncation(first, last uint64) error {
	if m := r.snaps.newest(); m != nil {
		first = max(first, m.Index+1)
	}
	agreed := max(r.committed.Load(), r.applied.Load())
	if first > min(last, agreed) {
		return nil
	}
	err := r.setBack(first, agreed)
	r.fail(err)
	return err
}

// ErrGivenUp is the damage of a replica without which its copyset has gone on.
var ErrGivenUp = fmt.Errorf("%w: the replica was given up when its copyset was recovered", backend.ErrChecksum)

// missedRecovery says whether this replica has heard of an era of which it has no entry.
func (r *Replica) missedRecovery() bool {
	h, err := r.History()
	return err == nil && len(h.Terms) > 0 && storedNumber(r.log, []byte(raftgroup.KeyTerm))/raftnet.EraTerms > h.era()
}

// setBack returns why the leader lacks changes that were agreed upon here.
func (r *Replica) setBack(first, agreed uint64) error {
	if r.missedRecovery() {
		return ErrGivenUp
	}
	r.slog.Error("the others lack changes that they had agreed upon", "from", first, "to", agreed)
	return fmt.Errorf("%w: it has changes that the others have lost: they were set back to older copies. "+
		"To go on from this one, stop their chunkservers, and use `curve-nbd copyset recover %d`", backend.ErrInvalid, uint32(r.opts.ID))
}

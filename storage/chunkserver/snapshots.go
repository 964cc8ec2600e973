package chunkserver

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/places"
)

const (
	// snapshotTick is the time between two checks whether a raft snapshot is due.
	snapshotTick = time.Second
	// ineffectiveSnapshotPause is how long a copyset is passed over whose raft snapshot has left its old entries in the log.
	ineffectiveSnapshotPause = 10 * time.Second
	// compactTimeout bounds the raft snapshots before a stop.
	compactTimeout = 5 * time.Second
	// manyCopied is how many bytes chunks may copy out of places between two checks. They must copy a place to change
	// it while the log still refers to it. Above this rate, it is cheaper to release the places with raft snapshots.
	manyCopied = 2 << 20
)

// snapshotter takes raft snapshots, for three reasons:
//
//   - Regularly for each copyset, staggered so that they do not all sync at once.
//   - When the log is too large, for the copyset that needs its oldest part.
//   - When the log should release its places, for the copysets whose entries refer to them (findHoldingPlaces).
type snapshotter struct {
	*core
	space *spaceGuard

	// due is when the next raft snapshot of each copyset is due, applied how far it had applied at
	// the last one. Only run uses them.
	due     map[backend.CopysetID]time.Time
	applied map[backend.CopysetID]uint64
	// copied is places.Pool.CopiedBytes at the last check, and naming is the result of findHoldingPlaces. Only run uses them.
	copied        int64
	holdingPlaces []backend.CopysetID

	// stopping is set by compactAll.
	stopping atomic.Bool

	// mu guards running and ineffective. One raft snapshot is taken at a time.
	mu      sync.Mutex
	running bool
	// ineffective has, for each copyset, when its last raft snapshot freed nothing. That happens without a majority,
	// because the last entries are then not applied.
	ineffective map[backend.CopysetID]time.Time
	// done gets a token when a raft snapshot has ended and the next one may be taken at once.
	done chan struct{}
}

// run takes raft snapshots when they are due.
func (s *snapshotter) run() {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	s.due = make(map[backend.CopysetID]time.Time)
	s.applied = make(map[backend.CopysetID]uint64)
	s.ineffective = make(map[backend.CopysetID]time.Time)
	s.done = make(chan struct{}, 1)
	for {
		select {
		case <-s.life.Done():
			return
		case <-waits.NextBeat(snapshotTick):
			s.findHoldingPlaces()
		case <-s.done: // take the next one at once while the log is too large
			if !s.logIsTooLarge() && len(s.holdingPlaces) == 0 {
				continue
			}
		}
		id, ok := s.nextSnapshot(time.Now())
		if !ok || !s.begin() {
			continue
		}
		s.holdingPlaces = slices.DeleteFunc(s.holdingPlaces, func(other backend.CopysetID) bool { return other == id })
		r := s.replicas.get(id)
		if r == nil {
			s.end(false)
			continue
		}
		s.applied[id] = r.Status().Applied
		tasks.Go(func() { s.end(s.takeSnapshot(id, r)) })
	}
}

// takeSnapshot takes a raft snapshot. It reports whether the next one should follow at once, because this one has freed
// something or has shown that this copyset cannot.
func (s *snapshotter) takeSnapshot(id backend.CopysetID, r replica) bool {
	begin, pinning, wasOld, applied := time.Now(), s.pinning(), s.hasOldEntries(id), r.Status().Applied
	placed := s.raftLog.Group(id).PlacedBytes()
	if err := r.Snapshot(); err == nil {
		s.log.Debug("raft snapshot", "copyset", uint32(id), "took", time.Since(begin))
	} else if s.life.Err() == nil && !errors.Is(err, backend.ErrBusy) {
		s.log.Warn("cannot take a raft snapshot", "copyset", uint32(id), "err", err)
	}
	old, stillPlaced := s.hasOldEntries(id), s.raftLog.Group(id).PlacedBytes()
	futile := (wasOld && old || placed > 0 && stillPlaced >= placed) && r.Status().Applied == applied
	s.mu.Lock()
	delete(s.ineffective, id)
	if futile {
		s.ineffective[id] = time.Now()
	}
	s.mu.Unlock()
	return futile || wasOld && !old || s.pinning() != pinning || stillPlaced < placed
}

// compactAll shortens the log of a server that is about to stop, because the next start reads and replays all of it,
// with the payloads that it has in places. It waits no longer than ctx and compactTimeout.
func (s *snapshotter) compactAll(ctx context.Context) {
	s.stopping.Store(true)
	done := make(chan struct{})
	go func() { // it ends when the replicas close
		defer close(done)
		var work errgroup.Group
		work.SetLimit(drainAtOnce)
		for id, r := range s.replicas.each {
			if (s.hasOldEntries(id) || s.raftLog.Group(id).PlacedBytes() > 0) && s.life.Err() == nil {
				work.Go(r.Snapshot)
			}
		}
		if err := work.Wait(); err != nil {
			s.log.Info("the next start replays more of the log than it might", "why", err)
		}
	}()
	waits.Nap(ctx, compactTimeout, done)
}

// findHoldingPlaces lists the copysets whose entries should release their places: all of them when large writes have stopped,
// and those that hold many if chunks have had to copy places since the last call.
func (s *snapshotter) findHoldingPlaces() {
	pool, least := s.store.Places(), int64(0)
	switch {
	case pool.Idle() >= places.IdleAfter:
		least = places.Size
	case pool.CopiedBytes()-s.copied >= manyCopied:
		least = 2 * s.trailingBytes()
	}
	s.copied = pool.CopiedBytes()
	if least > 0 {
		s.holdingPlaces = slices.DeleteFunc(s.replicas.ids(), func(id backend.CopysetID) bool {
			return !s.worthTrying(id, time.Now()) || s.raftLog.Group(id).PlacedBytes() < least
		})
	}
}

// hasOldEntries says whether a copyset needs more of the log than its limit allows.
func (s *snapshotter) hasOldEntries(id backend.CopysetID) bool {
	return s.raftLog.Group(id).LastOld(s.trailingWithin()) != 0
}

// worthTrying says whether a raft snapshot of a copyset may free something.
func (s *snapshotter) worthTrying(id backend.CopysetID, now time.Time) bool {
	s.mu.Lock()
	futile := s.ineffective[id]
	s.mu.Unlock()
	r := s.replicas.get(id)
	return r != nil && (now.Sub(futile) >= ineffectiveSnapshotPause || r.Status().Applied != s.applied[id])
}

func (s *snapshotter) begin() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running {
		return false
	}
	s.running = true
	return true
}

// end allows the next raft snapshot, and asks for it at once if helped is set.
func (s *snapshotter) end(helped bool) {
	s.mu.Lock()
	s.running = false
	s.mu.Unlock()
	if !helped {
		return
	}
	waits.Wake(s.done)
}

// maxTrailing bounds the entries that a raft snapshot leaves in the log, in bytes.
const maxTrailing = 16 << 20

// trailingBytes returns how much of the log each copyset may keep, so that all together need at
// most half of its limit.
func (s *snapshotter) trailingBytes() int64 {
	return min(maxTrailing, s.opts.LogLimit/int64(2*max(1, len(s.replicas.ids()))))
}

// trailingWithin returns how far back in the log these entries may lie.
func (s *snapshotter) trailingWithin() int64 {
	if s.stopping.Load() {
		return 0 // only in the segment that is being written
	}
	if s.space.logFull.Load() {
		return min(s.opts.LogLimit, s.logBytes()-1) // not in the oldest segment, which is needed again
	}
	return s.opts.LogLimit
}

// pinning returns the copyset that needs the oldest part of the log, 0 for none.
func (s *snapshotter) pinning() backend.CopysetID {
	id, _ := s.raftLog.Pinning()
	return id
}

// logIsTooLarge says whether the log is above its limit, or has to use old segments because it gets no new ones.
func (s *snapshotter) logIsTooLarge() bool {
	return s.logBytes() > s.opts.LogLimit || s.space.logFull.Load()
}

// nextSnapshot chooses the copyset that takes a raft snapshot now.
func (s *snapshotter) nextSnapshot(now time.Time) (backend.CopysetID, bool) {
	ids := s.replicas.ids()
	if s.logIsTooLarge() {
		// Several copysets may need the oldest segment. It is free when all have taken one.
		if id := s.pinning(); s.worthTrying(id, now) {
			return id, true
		}
		// The copyset that pins the oldest segment is stuck. The log moves its entries once most of the other entries
		// are dropped.
		for _, id := range ids {
			if s.worthTrying(id, now) && s.hasOldEntries(id) {
				return id, true
			}
		}
	}
	if len(s.holdingPlaces) > 0 {
		return s.holdingPlaces[0], true
	}
	for i, id := range ids {
		due, known := s.due[id]
		if !known {
			// Spread the copysets evenly over the period.
			s.due[id] = now.Add(s.opts.SnapshotEvery * time.Duration(i+1) / time.Duration(len(ids)))
			continue
		}
		if now.Before(due) {
			continue
		}
		s.due[id] = now.Add(s.opts.SnapshotEvery)
		if r := s.replicas.get(id); r != nil && r.Status().Applied != s.applied[id] {
			return id, true
		}
	}
	return 0, false
}

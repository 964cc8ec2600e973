package copyset

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// waitForSpace is the time between two tries while the disk is full.
	waitForSpace = 100 * time.Millisecond
	// After freeAhead, the leader is left in peace for freeRest, and freeRestTimes as long as it took.
	freeRest      = time.Second
	freeRestTimes = 4
	// reportedFor is how long it counts what FreeAhead was told.
	reportedFor = 2 * time.Second
)

// reportedLeader is a leader that was found by asking the other servers.
type reportedLeader struct {
	id    backend.ServerID
	until time.Time
}

// awaitSpace returns when it is worth trying again to write. Caller holds applyMu.
func (r *Replica) awaitSpace() error {
	r.freeIfDue()
	return r.sleep(waitForSpace)
}

// FreeAhead has a follower delete the chunks that its leader no longer has. Call it regularly while the
// log has no space for the entries that say so. It does not block.
//
// A log that stands still cannot store a new term, so raft does not learn of a new leader. Then name the
// server that says that it leads, otherwise 0.
func (r *Replica) FreeAhead(leader backend.ServerID) {
	r.reported.Store(&reportedLeader{leader, time.Now().Add(reportedFor)})
	r.spawn(func() {
		if r.applyMu.TryLock() {
			defer r.applyMu.Unlock()
			r.freeIfDue()
		}
	})
}

func (r *Replica) freeIfDue() {
	if began := time.Now(); began.After(r.nextFree) {
		if err := r.freeAhead(); err != nil {
			r.slog.Debug("cannot find out which chunks the leader has freed", "err", err)
		}
		r.nextFree = time.Now().Add(freeRest + freeRestTimes*time.Since(began))
	}
}

// freeAhead deletes the chunks that the leader no longer has. The entries that delete them are behind
// the one that waits for space, so without this, removing volumes would never help. Such a chunk is
// then as of a later entry, like one that was pulled: the package comment says why that is right.
func (r *Replica) freeAhead() error {
	known, _ := r.node.Leader()
	leader := known
	if l := r.reported.Load(); l != nil && l.id != 0 && time.Now().Before(l.until) {
		leader = l.id
	}
	if leader == 0 || known == r.opts.Self || r.failed.Load() != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.ctx, repairTimeout)
	defer cancel()
	history, err := r.opts.Peers.History(ctx, leader, r.opts.ID)
	if err != nil {
		return err
	}
	if err := r.checkHistory(history); err != nil {
		return err
	}
	// A leader that is not as far may lack a chunk because it has not made it yet.
	least, incoming := r.upTo(), r.incoming.Load()
	if incoming != nil {
		least = max(least, incoming.applied)
	}
	for _, id := range r.ChunkIDs() {
		if now, _ := r.node.Leader(); now != known {
			return nil // this replica may have to serve
		}
		info := r.infoOf(id)
		req := ExportRequest{Chunk: info.ref(id, r.opts.ID), Volume: info.volume, MinApplied: least, Count: 1, Lost: true}
		if err := r.freeIfGone(leader, req); err != nil {
			return err
		}
	}
	return nil
}

func (r *Replica) freeIfGone(leader backend.ServerID, req ExportRequest) error {
	_, foreign := r.foreign[req.Chunk.ID]
	if _, exists := r.store.Age(req.Chunk.ID); !exists || foreign {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.ctx, repairTimeout)
	defer cancel()
	there, err := r.opts.Peers.Export(ctx, leader, r.opts.ID, req, func(Block) error { return nil })
	if err != nil || there.Exists {
		return err
	}
	raise(&r.ceiling, there.Applied)
	return r.store.Delete(ctx, req.Volume, []backend.ChunkRef{req.Chunk})
}

// ChunkIDs lists the chunks and layers of the copyset, with those that an unfinished installation has pulled.
func (r *Replica) ChunkIDs() []backend.ChunkID {
	incoming := r.incoming.Load()
	ids := r.chunks.ids()
	if incoming == nil {
		return ids
	}
	for id := range incoming.chunks {
		if _, exists := r.store.Age(id); exists {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// infoOf describes one of ChunkIDs. Caller holds applyMu.
func (r *Replica) infoOf(id backend.ChunkID) chunkInfo {
	info, known := r.chunks.get(id)
	if incoming := r.incoming.Load(); !known && incoming != nil {
		return incoming.chunks[id]
	}
	return info
}

// Leaderless says whether this replica knows of no leader that serves.
func (r *Replica) Leaderless() bool {
	leader, _ := r.node.Leader()
	return r.lead.Load() == nil && (leader == 0 || leader == r.opts.Self)
}

// LogFull sets whether the group cannot agree on anything, because the disks that it needs for a majority have
// no space for the log. Then all that needs an entry gets ErrNoSpace, instead of waiting.
func (r *Replica) LogFull(full bool) {
	if r.logFull.Swap(full) != full && full {
		r.reads.recheck()
		r.logFilled.Wake()
	}
}

func (r *Replica) errLogFull() error {
	return fmt.Errorf("%w: %v has no majority with space for its log: start its chunkservers that are away, or enlarge the full disks",
		backend.ErrNoSpace, r.opts.ID)
}

package copyset

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

const (
	// waitForSpace is the time between two tries while the disk is full.
	waitForSpace = 100 * time.Millisecond
	// After freeAhead, the leader is not asked again for freeRest, plus freeRestTimes as long as freeAhead took.
	freeRest      = time.Second
	freeRestTimes = 4
	// reportedFor is how long the leader that was passed to Replica.FreeAhead is used.
	reportedFor = 2 * time.Second
)

// reportedLeader is a leader that was found by asking the other servers.
type reportedLeader struct {
	id    backend.ServerID
	until time.Time
}

// reclaimer makes space on a follower with a full disk, by deleting chunks ahead of the log.
type reclaimer struct {
	*core
	storage *raftStorage
	// reported is the leader that was last passed to Replica.FreeAhead.
	reported atomic.Pointer[reportedLeader]
	// nextFree is when freeAhead may run again. Guarded by applyMu.
	nextFree time.Time
	// foreign are the chunks whose files belong to other volumes, and must stay. Guarded by applyMu.
	foreign map[backend.ChunkID]struct{}
}

var spaceAwaited = planted.MarkRare("full disk: an entry or a catch-up waits for space")

// awaitSpace returns when it is worth trying again to write. Caller holds applyMu.
func (r *reclaimer) awaitSpace() error {
	spaceAwaited.Reached()
	r.freeIfDue()
	return r.sleep(waitForSpace)
}

// freeSoon implements Replica.FreeAhead.
func (r *reclaimer) freeSoon(leader backend.ServerID) {
	r.reported.Store(&reportedLeader{leader, time.Now().Add(reportedFor)})
	r.spawn(func() {
		if r.applyMu.TryLock() {
			defer r.applyMu.Unlock()
			r.freeIfDue()
		}
	})
}

func (r *reclaimer) freeIfDue() {
	if began := time.Now(); began.After(r.nextFree) {
		if err := r.freeAhead(); err != nil {
			r.slog.Debug("cannot find out which chunks the leader has freed", "err", err)
		}
		r.nextFree = time.Now().Add(freeRest + freeRestTimes*time.Since(began))
	}
}

// freeAhead deletes the chunks that the leader no longer has. The entries that delete them come after the entry that
// waits for space, so without this, deleting volumes would never free any. Such a chunk is then as of a later entry,
// like one that was pulled: the package comment says why that is right.
func (r *reclaimer) freeAhead() error {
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
	if err := r.storage.checkHistory(history); err != nil {
		return err
	}
	// A leader that has applied less than this replica may lack a chunk only because it has not created it yet.
	least, incoming := r.upTo(), r.incoming.Load()
	if incoming != nil {
		least = max(least, incoming.applied)
	}
	for _, id := range r.chunkIDs() {
		if now, _ := r.node.Leader(); now != known {
			return nil // this replica may have to serve
		}
		info := r.infoOf(id)
		req := ExportRequest{Chunk: info.Ref(id, r.opts.ID), Volume: info.Volume, MinApplied: least, Count: 1, Lost: true}
		if err := r.freeIfGone(leader, req); err != nil {
			return err
		}
	}
	return nil
}

var freedAhead = planted.MarkRare("full disk: a chunk is deleted ahead of the log")

func (r *reclaimer) freeIfGone(leader backend.ServerID, req ExportRequest) error {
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
	freedAhead.Reached()
	raise(&r.ceiling, there.Applied)
	return r.store.Delete(ctx, req.Volume, []backend.ChunkRef{req.Chunk})
}

package copyset

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Every replica keeps a journal of the changed blocks, so that any of them can tell a follower what it has missed, no
// matter which replica led meanwhile. A follower starts from its newest raft snapshot. So the journal must reach back
// to the oldest raft snapshot among the members, and no further.
//
// While a member is away, the journal therefore grows, and is written with every raft snapshot. It is exact for up to
// 65,536 writes, plus one for every 128 KiB of the copyset's chunks; that is 256 MiB of memory for each TiB. Beyond
// that it may also name blocks that changed a little earlier.

const (
	// pruneEvery is the time between two rounds in which a replica asks the others for their raft snapshots.
	pruneEvery = 10 * time.Second
	// worthPruning is the number of blocks below which keeping a journal is cheaper than asking the other replicas.
	worthPruning = 1024
)

// ChangeSource is a Source that also lists changed blocks. Without it, each raft snapshot is compared in full.
type ChangeSource interface {
	// ListChanges returns what Replica.ListChanges returns on that server, or ErrNotSupported by an older server.
	ListChanges(ctx context.Context, server backend.ServerID, copyset backend.CopysetID, req ChangesRequest) (Changes, error)
}

// ChangesRequest asks which blocks have changed after an entry.
type ChangesRequest struct {
	Follower backend.ServerID
	// Cursor is the index of that entry plus one, or the Cursor of an earlier answer, or 0 for none. A server of
	// release 3 accepts only the cursors that it has returned itself.
	Cursor uint64
	// MinApplied is the entry whose changes the answer must include.
	MinApplied uint64
}

// Changes answers a ChangesRequest.
type Changes struct {
	// Known is false if the replica cannot tell. Then any block may have changed.
	Known  bool
	Blocks map[backend.ChunkID]BlockSet
	// Cursor is for the next request.
	Cursor uint64
	// Applied is an entry that the replica has applied. All later changes are in later answers.
	Applied uint64
}

// cursorAfter returns the cursor that asks for the changes after an entry.
func cursorAfter(index uint64) uint64 { return index + 1 }

// ListChanges lists at least the blocks that were changed after the cursor.
func (r *Replica) ListChanges(ctx context.Context, req ChangesRequest) (Changes, error) {
	if r.installing.Load() {
		return Changes{}, fmt.Errorf("%w: %v is itself catching up", backend.ErrBusy, r.opts.Self)
	}
	if err := r.awaitApplied(ctx, req.MinApplied); err != nil {
		return Changes{}, err
	}
	applied := r.applied.Load() // before the journal is read, which then has all changes up to this entry
	c := Changes{Cursor: cursorAfter(applied), Applied: applied}
	if req.Cursor == 0 || req.Cursor > cursorAfter(max(applied, r.node.LastIndex())) || planted.ForgetChanges.Planted() {
		return c, nil
	}
	blocks, known := r.journal.Since(req.Cursor - 1)
	c.Known, c.Blocks = known, make(map[backend.ChunkID]BlockSet, len(blocks))
	for id, set := range blocks {
		c.Blocks[id] = set
	}
	return c, nil
}

// pruneJournal is the goroutine that drops the part of the journal that no member will ask for. A member that does not
// answer counts with its last answer, so the journal grows while it is away.
func (s *raftStorage) pruneJournal() {
	snapshots := make(map[backend.ServerID]uint64)
	for s.sleep(waits.UntilBeat(pruneEvery)) == nil {
		if s.journal.Weight() < worthPruning {
			continue
		}
		oldest := uint64(math.MaxUint64)
		for _, server := range slices.Concat(s.node.Members()) {
			if index, err := s.snapshotOf(server); err == nil {
				snapshots[server] = index
			}
			oldest = min(oldest, snapshots[server])
		}
		s.journal.Forget(min(oldest, s.applied.Load()))
	}
}

// snapshotOf returns the last entry of a member's newest raft snapshot, 0 if it has none or does not say.
func (s *raftStorage) snapshotOf(server backend.ServerID) (uint64, error) {
	if server == s.opts.Self {
		return s.snaps.newestIndex(), nil
	}
	ctx, cancel := context.WithTimeout(s.ctx, s.times.Peer)
	defer cancel()
	h, err := s.opts.Peers.History(ctx, server, s.opts.ID)
	return h.Snapshot, err
}

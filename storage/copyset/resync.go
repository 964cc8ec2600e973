package copyset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

// askAgainAfter is the time between two questions for the changed blocks during one installation. A leader of
// release 3 stops tracking them after 10 minutes without one.
const askAgainAfter = 2 * time.Minute

var (
	changesSinceApplied = planted.MarkRare("catch-up: only the blocks that changed during an absence are pulled")
	changesSinceRound   = planted.MarkRare("catch-up: a further round pulls the blocks that changed during the last one")
	changesUnknown      = planted.MarkRare("catch-up: all data is compared")
)

// resync is what a follower knows of its own blocks during a catch-up. It lasts from one installation to the next, so
// that the follower compares each chunk at most once and then pulls only the blocks that have changed. applyMu
// guards it.
type resync struct {
	// cursor asks for the changes after the entry upTo. asked is the time of the last request for changes.
	cursor, upTo uint64
	asked        time.Time
	// stale has the chunks that need no comparison, each with the blocks that may be older than upTo.
	stale map[backend.ChunkID]BlockSet
	// complete says that all chunks of a raft snapshot were pulled, so that only new writes are left.
	complete bool
}

// replayed records writes from the follower's own log. An entry before upTo may overwrite a newer, pulled block with
// older data, so its blocks become stale again.
func (s *resync) replayed(applied uint64, ops []backend.Op) {
	for i := 0; i < len(ops) && applied < s.upTo; i++ {
		if blocks, compared := s.stale[ops[i].Chunk.ID]; compared {
			s.stale[ops[i].Chunk.ID] = blocks.with(ops[i].Off, ops[i].Len)
		}
	}
}

// forget makes the next installation compare a chunk in full.
func (s *resync) forget(id backend.ChunkID) { delete(s.stale, id) }

// learnChanges finds out which blocks are stale, at least up to the entry min. It goes on from the last answer if
// there is one, or else from the last applied entry. If no peer can tell, all chunks must be compared.
func (n *installer) learnChanges(ctx context.Context, min uint64) (err error) {
	s, applied := &n.resync, n.applied.Load()
	var c Changes
	if s.cursor != 0 {
		if c, err = n.askForChanges(ctx, s.cursor, min); err != nil {
			return err
		}
	}
	if c.Known {
		changesSinceRound.Reached()
	} else {
		if c, err = n.askForChanges(ctx, cursorAfter(applied), min); err != nil {
			return err
		}
		*s = resync{stale: make(map[backend.ChunkID]BlockSet)}
		if c.Known && applied > 0 {
			changesSinceApplied.Reached()
			n.trustOwnFiles()
		} else {
			changesUnknown.Reached()
		}
	}
	s.cursor, s.upTo, s.asked = c.Cursor, max(c.Applied, min), time.Now()
	raise(&n.ceiling, s.upTo)
	if !c.Known {
		n.journal.Forget(s.upTo)
		return nil
	}
	learned := make(map[backend.ChunkID][]uint64, len(c.Blocks))
	for id, blocks := range c.Blocks {
		if known, compared := s.stale[id]; compared {
			s.stale[id] = known.union(blocks)
		}
		learned[id] = blocks
	}
	n.journal.Learn(s.upTo, learned)
	return nil
}

// trustOwnFiles notes that the files of this replica have all that it has applied. That includes the chunks that are
// empty and have no file: if they were compared, a peer that wrongly considers such a file lost would pass that loss
// on.
func (n *installer) trustOwnFiles() {
	for _, id := range n.state.Chunks.Ids() {
		n.resync.stale[id] = nil
	}
}

// askForChanges asks the peers, the leader first, and returns the first answer that lists the changes. Without one it
// returns the leader's answer, which has a cursor for the next request. If the leader cannot be reached, it fails,
// because a retry is cheaper than comparing all data.
func (n *installer) askForChanges(ctx context.Context, cursor, min uint64) (leaders Changes, failed error) {
	peers, ok := n.opts.Peers.(ChangeSource)
	if !ok {
		return leaders, nil
	}
	for i, server := range n.others() {
		timeout := n.times.Peer
		if i == 0 {
			timeout = n.timeout
		}
		asking, cancel := context.WithTimeoutCause(ctx, timeout, errSilent)
		c, err := peers.ListChanges(asking, server, n.opts.ID, ChangesRequest{Follower: n.opts.Self, Cursor: cursor, MinApplied: min})
		ended := context.Cause(asking)
		cancel()
		switch {
		case err == nil && c.Known:
			return c, nil
		case i > 0:
		case err == nil:
			leaders = c
		case ended != nil || errors.Is(err, backend.ErrUnreachable):
			failed = fmt.Errorf("ask %v for the changed blocks: %w", server, cmp.Or(ended, err))
		default:
			n.slog.Debug("the leader does not list the changed blocks", "err", err)
		}
	}
	return leaders, failed
}

// syncChunk brings a chunk at least to the entry min.
func (n *installer) syncChunk(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, min uint64) error {
	s := &n.resync
	if time.Since(s.asked) > askAgainAfter {
		if err := n.learnChanges(ctx, min); err != nil {
			return err
		}
	}
	blocks, compared := s.stale[ref.ID]
	if compared && len(blocks) == 0 {
		return nil
	}
	// A later catch-up trusts the files of this replica. So a damaged one is replaced as in a repair, which marks it
	// until it is complete.
	if _, own := n.state.Chunks.Get(ref.ID); own && repairable(n.checkFile(ctx, ref, vol)) {
		if err := n.repairs.repairOrMarkLost(&repairJob{ref: ref, vol: vol}); err != nil {
			return err
		}
		s.forget(ref.ID)
		blocks, compared = nil, false
	}
	req := ExportRequest{Chunk: ref, Volume: vol, MinApplied: s.upTo, Only: blocks}
	if !compared && s.complete { // the source does not pace a request that names its blocks
		req.Only = BlockSet{}.with(0, ref.Size)
	}
	if err := n.pullChunk(ctx, req); err != nil {
		return err
	}
	s.stale[ref.ID] = nil
	return nil
}

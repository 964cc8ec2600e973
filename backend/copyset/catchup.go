package copyset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/copyset/internal/state"
)

// maxMissedHeartbeats is how many heartbeats may be missing before an installation is cancelled.
// Raft waits for the installation, and must be able to elect another leader. Blocks that were
// pulled stay for the next try.
const maxMissedHeartbeats = 4

// incoming is a raft snapshot whose chunks are pulled. It does not change.
type incoming struct {
	applied uint64
	chunks  map[backend.ChunkID]state.ChunkInfo
}

// installer catches up from the leader's raft snapshot.
type installer struct {
	*core
	storage *raftStorage
	repairs *repairer
	space   *reclaimer
	// pulled counts the blocks that it has copied.
	pulled atomic.Int64
}

// install is FSM.Restore. It brings the chunks to the state of the leader's raft snapshot, and
// then makes that snapshot the newest one. Caller holds applyMu.
func (n *installer) install(from io.Reader) error {
	st, err := state.Decode(from)
	if err != nil {
		return err
	}
	if have := n.applied.Load(); st.Applied < have {
		if n.storage.missedRecovery() {
			n.fail(ErrGivenUp)
		}
		// Clients rely on what is applied here, so the replica cannot go back.
		return fmt.Errorf("%w: a raft snapshot of entry %d for a replica that has applied %d", backend.ErrInvalid, st.Applied, have)
	}
	if agreed := n.storage.committed.Load(); st.Applied < agreed {
		err := n.storage.setBack(st.Applied+1, agreed)
		n.fail(err)
		return err
	}
	leader, err := n.storage.leadersHistory()
	if err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	if err := n.storage.checkHistory(leader); err != nil {
		return err
	}
	n.installing.Store(true)
	defer n.installing.Store(false)
	n.changes.forget()
	defer n.changes.forget() // a request may have been under way
	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	n.spawn(func() { n.watchLeader(ctx, cancel) })
	began, pulled := time.Now(), n.pulled.Load()
	n.slog.Info("catching up from a raft snapshot", "chunks", len(st.Chunks.Ids()), "applied", n.applied.Load(), "snapshot", st.Applied)
	if err := n.pull(ctx, st); err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	if err := n.flush(n.state.Unflushed(st)); err != nil {
		return fmt.Errorf("catch up: flush: %w", err)
	}
	st.Ceiling = max(st.Ceiling, n.ceiling.Load())
	data, err := st.Encode()
	if err != nil {
		return err
	}
	if err := n.storage.storeHistory(leader, st.Applied); err != nil {
		return err
	}
	if err := n.storage.snaps.installed(data, n.encodeAges(st.Chunks)); err != nil {
		return err
	}
	n.state.Load(st)
	n.incoming.Store(nil)
	n.applied.Store(st.Applied)
	n.applying.Store(max(st.Applied, n.applying.Load()))
	n.afterApply()
	n.setTrouble("") // it may have waited for space
	n.slog.Info("caught up", "blocks", n.pulled.Load()-pulled, "took", time.Since(began))
	return nil
}

// watchLeader cancels an installation when the leader falls silent.
func (n *installer) watchLeader(ctx context.Context, cancel context.CancelFunc) {
	limit := maxMissedHeartbeats * n.opts.Heartbeat
	last := time.Now()
	for range await.Ticks(ctx, n.opts.Heartbeat/2) {
		if heard := n.node.LeaderHeard(); heard.After(last) {
			last = heard
		}
		if time.Since(last) > limit {
			n.slog.Info("stopped catching up: the leader is silent", "for", time.Since(last))
			cancel()
			return
		}
	}
}

// pull makes the chunks contain at least what is in st. Each block may end up newer; the package
// comment says why that is right.
func (n *installer) pull(ctx context.Context, st *state.State) error {
	maps.DeleteFunc(n.resync.stale, func(id backend.ChunkID, _ BlockSet) bool { return !st.Chunks.Shown(id) })
	for _, id := range n.chunkIDs() {
		if _, keep := st.Chunks.Get(id); keep {
			continue
		}
		info := n.infoOf(id)
		if err := n.store.Delete(ctx, info.Volume, []backend.ChunkRef{info.Ref(id, n.opts.ID)}); err != nil {
			return err
		}
	}
	n.incoming.Store(&incoming{st.Applied, st.Chunks.Clone()})
	n.learnChanges(ctx, st.Applied)
	for _, id := range st.Chunks.Ids() {
		info, _ := st.Chunks.Get(id)
		if err := n.syncChunk(ctx, info.Ref(id, n.opts.ID), info.Volume, st.Applied); err != nil {
			return err
		}
	}
	n.resync.complete = len(n.resync.stale) == len(st.Chunks.Ids())
	return nil
}

// pullChunk copies the blocks that differ, from the first peer that has all of them. If none has,
// it takes what there is, so that one lost block does not keep a replica from catching up.
func (n *installer) pullChunk(ctx context.Context, req ExportRequest) error {
	ref, vol := req.Chunk, req.Volume
	var errs []error
	for _, req.Lost = range []bool{false, true} {
		others, taken := n.others(), 0
		for _, server := range others {
			err := n.pullFrom(ctx, server, req)
			if err == nil {
				if req.Lost {
					n.repairs.request(ref, vol, func(error) {}) // each peer may have other blocks
				}
				return nil
			}
			errs = append(errs, fmt.Errorf("%v from %v: %w", ref.ID, server, err))
			if ctx.Err() != nil {
				return errors.Join(errs...)
			}
			if errors.Is(err, backend.ErrExists) {
				taken++
			}
		}
		if taken > 0 && taken == len(others) {
			return n.takeID(ctx, ref, vol)
		}
	}
	return errors.Join(append(errs, fmt.Errorf("%w: no replica could send %v", backend.ErrUnreachable, ref.ID))...)
}

func (n *installer) pullFrom(ctx context.Context, server backend.ServerID, req ExportRequest) error {
	ref, vol := req.Chunk, req.Volume
	have, exists, err := n.store.Fingerprints(ctx, ref, vol)
	if errors.Is(err, backend.ErrInvalid) {
		// The file belongs to another volume: see taken.go.
		n.slog.Error("a chunk cannot be stored: its id is taken", "chunk", ref.ID, "volume", vol, "err", err)
		return nil
	}
	if errors.Is(err, backend.ErrChecksum) { // the file is damaged: copy all blocks
		if err = n.store.Delete(ctx, vol, []backend.ChunkRef{ref}); err == nil {
			have, exists = nil, false
		}
	}
	if err != nil {
		return err
	}
	req.Have = have
	if _, there, err := n.copyFrom(ctx, server, req); err != nil || there || !exists {
		return err
	}
	return n.store.Delete(ctx, vol, []backend.ChunkRef{ref})
}

// copyFrom writes the blocks that a peer sends, and reports whether the peer has the chunk.
func (n *installer) copyFrom(ctx context.Context, server backend.ServerID, req ExportRequest) (sent BlockSet, exists bool, err error) {
	w := blockWriter{space: n.space, ref: req.Chunk, vol: req.Volume}
	var copied []int
	info, err := n.opts.Peers.Export(ctx, server, n.opts.ID, req, func(b Block) error {
		n.pulled.Add(1)
		if req.Only == nil {
			if err := n.throttle(ctx); err != nil {
				return err
			}
		}
		copied = append(copied, b.Index)
		return w.put(b)
	})
	if err == nil {
		err = w.flush()
	}
	if err == nil { // else the peer has not said which ones it vouches for
		for _, block := range copied {
			sent = sent.with(int64(block)*BlockBytes, BlockBytes)
		}
		copied = slices.DeleteFunc(copied, func(block int) bool { return !isAmong(info.Unverified, block) })
	}
	if err := cmp.Or(err, n.store.Distrust(n.ctx, req.Chunk, req.Volume, copied)); err != nil {
		return nil, false, err
	}
	raise(&n.ceiling, info.Applied)
	return sent, info.Exists, nil
}

// unfinished says that an installation was interrupted, and that neither another one nor the log
// has brought the replica up to date since.
func (n *installer) unfinished() bool {
	index, pending := n.storage.snaps.pending()
	if !pending {
		return false
	}
	leader, _ := n.node.Leader()
	commit, applied := n.node.CommitIndex(), n.node.AppliedIndex()
	if leader == 0 || commit == 0 || applied < commit || applied < index {
		return true
	}
	n.spawn(func() {
		if err := n.storage.snaps.caughtUp(applied); err != nil {
			n.slog.Warn("removing the mark of an unfinished installation", "err", err)
		}
	})
	return false
}

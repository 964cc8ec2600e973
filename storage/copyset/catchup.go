package copyset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// maxMissedHeartbeats is how many heartbeats may be missing before an installation is cancelled. Raft is blocked during
// an installation, and must be free to elect another leader. Blocks that were already pulled are kept for the next try.
const maxMissedHeartbeats = 4

// pullTimeout is how long a peer may send nothing during a catch-up. It doubles with each
// installation that fails for this reason, because a slow disk may need longer to compare a chunk.
var pullTimeout = timing.Backoff{First: 10 * time.Second, Last: 5 * time.Minute}

var installInterrupted = planted.MarkRare("catch-up: an installation is interrupted")

// incoming describes a raft snapshot whose chunks are being pulled. It is immutable.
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
	// timeout is the present pullTimeout. applyMu guards it.
	timeout time.Duration
}

// install is FSM.Restore. It brings the chunks to the state of the leader's raft snapshot, and
// then makes that snapshot the newest one. Before it pulls blocks, it calls applyOwnLog. Caller holds applyMu.
func (n *installer) install(from io.Reader, applyOwnLog func(ctx context.Context, leader History, upTo uint64)) error {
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
		err := n.storage.divergenceError(st.Applied+1, agreed)
		n.fail(err)
		return err
	}
	id, _ := n.storage.node.Leader()
	leader, err := n.opts.Peers.History(n.storage.ctx, id, n.opts.ID)
	if err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	if err := n.storage.checkHistory(leader); err != nil {
		return err
	}
	n.installing.Store(true)
	defer n.installing.Store(false)
	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	n.spawn(func() { n.watchLeader(ctx, cancel) })
	began, pulled := time.Now(), n.pulled.Load()
	n.slog.Info("catching up from a raft snapshot", "chunks", len(st.Chunks.Ids()), "applied", n.applied.Load(), "snapshot", st.Applied)
	applyOwnLog(ctx, leader, st.Applied)
	if err := cmp.Or(n.failure(), ctx.Err()); err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	if err := n.pull(ctx, st); err != nil {
		installInterrupted.Reached()
		if errors.Is(err, errSilent) {
			n.timeout = pullTimeout.After(n.timeout)
		}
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
	if err := n.storage.snaps.installed(data, n.localState(st.Chunks)); err != nil {
		return err
	}
	n.state.Load(st)
	n.incoming.Store(nil)
	n.timeout = pullTimeout.First
	n.loaded(st.Applied, n.storage.snaps.newest().Term)
	n.applying.Store(max(st.Applied, n.applying.Load()))
	n.afterApply()
	n.endTrouble() // it may have waited for space
	n.slog.Info("caught up", "blocks", n.pulled.Load()-pulled, "took", time.Since(began))
	return nil
}

// watchLeader cancels an installation when the leader falls silent.
func (n *installer) watchLeader(ctx context.Context, cancel context.CancelFunc) {
	limit := maxMissedHeartbeats * n.opts.Heartbeat
	last := time.Now()
	for range waits.Ticks(ctx, n.opts.Heartbeat/2) {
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
	raise(&n.installingUpTo, st.Applied)
	n.gate.redo.Add(2) // for a read that is under way, and ends after the installation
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
	if n.applied.Load() >= n.resync.upTo { // the log has overtaken the last installation
		n.resync = resync{}
	}
	if err := n.learnChanges(ctx, st.Applied); err != nil {
		return err
	}
	maps.DeleteFunc(n.resync.stale, func(id backend.ChunkID, _ BlockSet) bool { return !st.Chunks.Shown(id) })
	for _, id := range st.Chunks.Ids() {
		info, _ := st.Chunks.Get(id)
		if err := n.syncChunk(ctx, info.Ref(id, n.opts.ID), info.Volume, st.Applied); err != nil {
			return err
		}
	}
	n.resync.complete = true
	return nil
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

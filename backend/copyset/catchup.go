package copyset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// maxMissedHeartbeats is how many heartbeats may be missing before an installation is cancelled.
// Raft waits for the installation, and must be able to elect another leader. Blocks that were
// pulled stay for the next try.
const maxMissedHeartbeats = 4

// incoming is a raft snapshot whose chunks are pulled. It does not change.
type incoming struct {
	applied uint64
	chunks  map[backend.ChunkID]chunkInfo
}

// install is FSM.Restore. It brings the chunks to the state of the leader's raft snapshot, and
// then makes that snapshot the newest one. Caller holds applyMu.
func (r *Replica) install(from io.Reader) error {
	st, err := decodeState(from)
	if err != nil {
		return err
	}
	if have := r.applied.Load(); st.applied < have {
		if r.missedRecovery() {
			r.fail(ErrGivenUp)
		}
		// Clients rely on what is applied here, so the replica cannot go back.
		return fmt.Errorf("%w: a raft snapshot of entry %d for a replica that has applied %d", backend.ErrInvalid, st.applied, have)
	}
	if agreed := r.committed.Load(); st.applied < agreed {
		err := r.setBack(st.applied+1, agreed)
		r.fail(err)
		return err
	}
	leader, err := r.leadersHistory()
	if err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	if err := r.checkHistory(leader); err != nil {
		return err
	}
	r.installing.Store(true)
	defer r.installing.Store(false)
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	r.spawn(func() { r.watchLeader(ctx, cancel) })
	began, pulled := time.Now(), r.pulled.Load()
	r.slog.Info("catching up from a raft snapshot", "chunks", len(st.chunks.byID), "applied", r.applied.Load(), "snapshot", st.applied)
	if err := r.pull(ctx, st); err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	if err := r.flush(r.unflushed(st)); err != nil {
		return fmt.Errorf("catch up: flush: %w", err)
	}
	st.ceiling = max(st.ceiling, r.ceiling.Load())
	data, err := st.encode()
	if err != nil {
		return err
	}
	if err := r.storeHistory(leader, st.applied); err != nil {
		return err
	}
	if err := r.snaps.installed(data, r.encodeAges(st.chunks)); err != nil {
		return err
	}
	r.volumes.replace(st.volumes)
	r.chunks.replace(st.chunks)
	r.incoming.Store(nil)
	r.layers.replace(st.layers)
	r.applied.Store(st.applied)
	r.applying.Store(max(st.applied, r.applying.Load()))
	r.afterApply()
	r.setTrouble("") // it may have waited for space
	r.slog.Info("caught up", "blocks", r.pulled.Load()-pulled, "took", time.Since(began))
	return nil
}

// watchLeader cancels an installation when the leader falls silent.
func (r *Replica) watchLeader(ctx context.Context, cancel context.CancelFunc) {
	limit := maxMissedHeartbeats * r.opts.Heartbeat
	last := time.Now()
	t := time.NewTicker(r.opts.Heartbeat / 2)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		if heard := r.node.LeaderHeard(); heard.After(last) {
			last = heard
		}
		if time.Since(last) > limit {
			r.slog.Info("stopped catching up: the leader is silent", "for", time.Since(last))
			cancel()
			return
		}
	}
}

// pull makes the chunks contain at least what is in st. Each block may end up newer; the package
// comment says why that is right.
func (r *Replica) pull(ctx context.Context, st *state) error {
	for _, id := range r.ChunkIDs() {
		if _, keep := st.chunks.byID[id]; keep {
			continue
		}
		info := r.infoOf(id)
		if err := r.store.Delete(ctx, info.volume, []backend.ChunkRef{info.ref(id, r.opts.ID)}); err != nil {
			return err
		}
	}
	r.incoming.Store(&incoming{st.applied, maps.Clone(st.chunks.byID)})
	for _, id := range st.chunks.ids() {
		info := st.chunks.byID[id]
		if err := r.pullChunk(ctx, info.ref(id, r.opts.ID), info.volume, st.applied); err != nil {
			return err
		}
	}
	return nil
}

// pullChunk copies the blocks that differ, from the first peer that has all of them. If none has,
// it takes what there is, so that one lost block does not keep a replica from catching up.
func (r *Replica) pullChunk(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, min uint64) error {
	var errs []error
	for _, lost := range []bool{false, true} {
		others, taken := r.others(), 0
		for _, server := range others {
			err := r.pullFrom(ctx, server, ref, vol, min, lost)
			if err == nil {
				if lost {
					r.repairs.request(ref, vol, func(error) {}) // each peer may have other blocks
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
			return r.takeID(ctx, ref, vol)
		}
	}
	return errors.Join(append(errs, fmt.Errorf("%w: no replica could send %v", backend.ErrUnreachable, ref.ID))...)
}

func (r *Replica) pullFrom(ctx context.Context, server backend.ServerID, ref backend.ChunkRef, vol backend.VolumeID, min uint64, lost bool) error {
	have, exists, err := r.store.Fingerprints(ctx, ref, vol)
	if errors.Is(err, backend.ErrInvalid) {
		// The file belongs to another volume: see taken.go.
		r.slog.Error("a chunk cannot be stored: its id is taken", "chunk", ref.ID, "volume", vol, "err", err)
		return nil
	}
	if errors.Is(err, backend.ErrChecksum) { // the file is damaged: copy all blocks
		if err = r.store.Delete(ctx, vol, []backend.ChunkRef{ref}); err == nil {
			have, exists = nil, false
		}
	}
	if err != nil {
		return err
	}
	w := blockWriter{r: r, ref: ref, vol: vol}
	var copied []int
	info, err := r.opts.Peers.Export(ctx, server, r.opts.ID, ExportRequest{Chunk: ref, Volume: vol, MinApplied: min, Have: have, Lost: lost}, func(b Block) error {
		r.pulled.Add(1)
		if err := r.throttle(ctx); err != nil {
			return err
		}
		copied = append(copied, b.Index)
		return w.put(b)
	})
	if err == nil {
		err = w.flush()
	}
	if err == nil { // else the peer has not said which ones it vouches for
		copied = slices.DeleteFunc(copied, func(block int) bool { return !isAmong(info.Unverified, block) })
	}
	if err := cmp.Or(err, r.store.Distrust(r.ctx, ref, vol, copied)); err != nil {
		return err
	}
	raise(&r.ceiling, info.Applied)
	if !info.Exists && exists {
		return r.store.Delete(ctx, vol, []backend.ChunkRef{ref})
	}
	return nil
}

func (r *Replica) throttle(ctx context.Context) error {
	if r.opts.Throttle == nil {
		return ctx.Err()
	}
	return r.opts.Throttle.WaitN(ctx, BlockBytes)
}

// others are the servers to ask for blocks, the leader first.
func (r *Replica) others() []backend.ServerID {
	voters, learners := r.node.Members()
	leader, _ := r.node.Leader()
	var list []backend.ServerID
	if leader != 0 && leader != r.opts.Self {
		list = append(list, leader)
	}
	for _, id := range append(voters, learners...) {
		if id != r.opts.Self && id != leader {
			list = append(list, id)
		}
	}
	return list
}

// blockWriter writes whole blocks to a chunk, and joins neighbours into one write.
type blockWriter struct {
	r   *Replica
	ref backend.ChunkRef
	vol backend.VolumeID
	// first is the index of the first block in data.
	first int
	data  []byte
}

// writerBlocks is how many blocks are written at once.
const writerBlocks = 64

func (w *blockWriter) put(b Block) error {
	switch {
	case b.Index < 0 || int64(b.Index) >= w.ref.Size/BlockBytes:
		return fmt.Errorf("%w: block %d of %v, which has %d", backend.ErrInvalid, b.Index, w.ref.ID, w.ref.Size/BlockBytes)
	case !b.Hole && len(b.Data) != BlockBytes:
		return fmt.Errorf("%w: block %d of %v has %d bytes, expected %d", backend.ErrInvalid, b.Index, w.ref.ID, len(b.Data), BlockBytes)
	}
	if len(w.data) > 0 && (b.Hole || b.Index != w.first+len(w.data)/BlockBytes || len(w.data) >= writerBlocks*BlockBytes) {
		if err := w.flush(); err != nil {
			return err
		}
	}
	if b.Hole {
		return w.change(backend.OpTrim, int64(b.Index)*BlockBytes, BlockBytes, nil)
	}
	if len(w.data) == 0 {
		w.first = b.Index
	}
	w.data = append(w.data, b.Data...)
	return nil
}

func (w *blockWriter) flush() error {
	if len(w.data) == 0 {
		return nil
	}
	err := w.change(backend.OpWrite, int64(w.first)*BlockBytes, int64(len(w.data)), w.data)
	w.data = w.data[:0]
	return err
}

// change makes one change of whole blocks, waiting while the disk is full.
func (w *blockWriter) change(kind backend.OpKind, off, length int64, data []byte) error {
	for {
		err := w.r.do(&backend.Op{
			Kind: kind, Volume: w.vol, Epoch: storeEpoch, Chunk: w.ref, Off: off, Len: length, Data: data,
		})
		if !errors.Is(err, backend.ErrNoSpace) {
			return err
		}
		w.r.setTrouble("the disk is full: copying blocks waits for space")
		if err := w.r.awaitSpace(); err != nil {
			return err
		}
	}
}

// Export sends the blocks of a chunk to another replica.
func (r *Replica) Export(ctx context.Context, req ExportRequest, emit func(Block) error) (ExportInfo, error) {
	installing := r.installing.Load() // do not wait for that: it may wait for the one who asks
	if !installing {
		if err := r.awaitApplied(ctx, req.MinApplied); err != nil {
			return ExportInfo{}, err
		}
	}
	rewrites := r.rewrites.Load()
	switch {
	case installing || r.installing.Load():
		return ExportInfo{}, fmt.Errorf("%w: %v is itself catching up", backend.ErrBusy, r.opts.Self)
	case r.reads.unknown(req.Chunk.ID):
		return ExportInfo{}, fmt.Errorf("%w: %v is being repaired on %v", backend.ErrBusy, req.Chunk.ID, r.opts.Self)
	}
	if err := req.Chunk.CheckRange(0, 0); err != nil {
		return ExportInfo{}, err
	}
	if !r.chunks.shown(req.Chunk.ID) {
		return ExportInfo{Applied: r.upTo()}, nil
	}
	count := req.Count
	if count == 0 {
		count = int(req.Chunk.Size/BlockBytes) - req.First
	}
	// Before the blocks are read: one that is mended in between must not pass for verified.
	unverified, err := r.store.Unverified(ctx, req.Chunk, req.Volume, req.First, count)
	if err == nil && len(unverified) > 0 && req.Count == 0 {
		// A replica is being made, and may take the place of one that knows better.
		if _, err := r.confirm(ctx, wholeChunk(req.Chunk, req.Volume), askEnough); err != nil {
			return ExportInfo{}, err
		}
		unverified, err = r.store.Unverified(ctx, req.Chunk, req.Volume, req.First, count)
	}
	if err != nil {
		return ExportInfo{}, asTaken(err)
	}
	exists, err := r.store.Blocks(ctx, req.Chunk, req.Volume, req.First, count, req.Have, req.Lost, func(block int, data []byte) error {
		return emit(Block{Index: block, Hole: data == nil, Data: data})
	})
	if r.rewrites.Load() != rewrites { // the chunk may have looked empty, or deleted
		return ExportInfo{}, fmt.Errorf("%w: %v has begun a repair while it sent %v", backend.ErrBusy, r.opts.Self, req.Chunk.ID)
	}
	return ExportInfo{Exists: exists, Applied: r.upTo(), Unverified: unverified}, asTaken(err)
}

// upTo is the newest entry that a block of the replica may be from.
func (r *Replica) upTo() uint64 { return max(r.applying.Load(), r.ceiling.Load()) }

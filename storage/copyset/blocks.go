package copyset

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

var (
	exportOfDeleted    = planted.MarkRare("export: the file is gone, and the log deletes it again")
	exportOfUnreadable = planted.MarkRare("export: the file is unreadable, and its blocks are sent as lost")
)

// Export sends the blocks of a chunk to another replica.
func (r *Replica) Export(ctx context.Context, req ExportRequest, emit func(Block) error) (ExportInfo, error) {
	if req.Count > 0 && len(req.Have) > 0 {
		// The caller verifies its own blocks against these. Until the replay ends, they may be newer than the answer
		// says, so wait for that.
		req.MinApplied = max(req.MinApplied, r.replay.end())
	}
	installing := r.installing.Load() // do not wait for an installation: it may be waiting for the caller
	if !installing {
		if err := r.awaitApplied(ctx, req.MinApplied); err != nil {
			return ExportInfo{}, err
		}
	}
	rewrites := r.gate.rewrites.Load()
	switch {
	case installing || r.installing.Load():
		return ExportInfo{}, fmt.Errorf("%w: %v is itself catching up", backend.ErrBusy, r.opts.Self)
	case r.gate.unknown(req.Chunk.ID):
		return ExportInfo{}, fmt.Errorf("%w: %v is being repaired on %v", backend.ErrBusy, req.Chunk.ID, r.opts.Self)
	}
	if err := req.Chunk.CheckRange(0, 0); err != nil {
		return ExportInfo{}, err
	}
	if !r.state.Chunks.Shown(req.Chunk.ID) {
		return ExportInfo{Applied: r.upTo()}, nil
	}
	count := req.Count
	if count == 0 {
		count = int(req.Chunk.Size/BlockBytes) - req.First
	}
	damaged := false
	info, err := r.exportFile(ctx, req, count, func(b Block) error {
		damaged = damaged || bytes.Equal(b.Data, chunkstore.LostBlock)
		return emit(b)
	})
	if damaged && !r.repairs.lost.has(req.Chunk.ID) { // this replica may reach a peer that the caller does not
		r.repairs.request(req.Chunk, req.Volume, func(error) {})
	}
	if r.gate.rewrites.Load() != rewrites { // the chunk may have looked empty, or deleted
		return ExportInfo{}, fmt.Errorf("%w: %v has begun a repair while it sent %v", backend.ErrBusy, r.opts.Self, req.Chunk.ID)
	}
	info.Applied = r.upTo()
	return info, asTaken(err)
}

// exportFile emits the requested blocks among the count blocks from req.First. The chunk exists according to the log.
func (r *Replica) exportFile(ctx context.Context, req ExportRequest, count int, emit func(Block) error) (info ExportInfo, err error) {
	// List the unverified blocks before reading any: a block that is repaired in between must not count as verified.
	ready := r.verifier.ready()
	var unwritten []int
	info.Unverified, unwritten, err = r.unverifiedAmong(ctx, req, count)
	if err == nil && len(info.Unverified) > 0 && req.Count == 0 && ready {
		// The caller is catching up, and may replace a replica that has verified copies. So try to verify the blocks
		// first.
		_, _ = r.verifier.confirm(ctx, chunkPart{req.Chunk, req.Volume, info.Unverified[0], info.Unverified[len(info.Unverified)-1] + 1 - info.Unverified[0]})
		info.Unverified, unwritten, err = r.unverifiedAmong(ctx, req, count)
	}
	if !ready {
		unwritten = nil // The replay may still rewrite them, here and at the caller.
	}
	switch {
	case err == nil && len(unwritten) > 0 && !req.Lost:
		err = fmt.Errorf("%w: %d blocks of %v do not match their checksums", backend.ErrChecksum, len(unwritten), req.Chunk.ID)
	case err == nil:
		info.Unverified = slices.DeleteFunc(info.Unverified, func(block int) bool { return isAmong(unwritten, block) })
		info.Exists, err = r.sendExcept(ctx, req, count, unwritten, emit)
	case planted.CatchUpNeedsEveryFile.Planted():
	case errors.Is(err, backend.ErrChecksum) && r.replay.deletedAgain(req.Chunk.ID):
		// The file is missing only because the files are ahead of the raft snapshot. Do not wait for the replay: a
		// leader cannot replay its log before a follower has caught up.
		exportOfDeleted.Reached()
		return ExportInfo{}, nil
	case repairable(err) && req.Lost:
		exportOfUnreadable.Reached()
		return ExportInfo{Exists: true}, sendLost(req, count, emit)
	}
	return info, err
}

// unverifiedAmong returns which of the requested blocks are unverified, and which of those no replayed write explains.
// It asks the store about no other blocks, because after a crash the store must read each block that it is asked about.
func (c *core) unverifiedAmong(ctx context.Context, req ExportRequest, count int) (unverified, unwritten []int, err error) {
	if req.Only == nil {
		return c.store.Unverified(ctx, req.Chunk, req.Volume, req.First, count)
	}
	for first, n := range req.Only.runs(req.First, req.First+count) {
		blocks, unexplained, err := c.store.Unverified(ctx, req.Chunk, req.Volume, first, n)
		if err != nil {
			return nil, nil, err
		}
		unverified, unwritten = append(unverified, blocks...), append(unwritten, unexplained...)
	}
	return unverified, unwritten, nil
}

// sendExcept is sendBlocks, but emits chunkstore.LostBlock for the blocks in lost, after all others.
func (c *core) sendExcept(ctx context.Context, req ExportRequest, count int, lost []int, emit func(Block) error) (exists bool, err error) {
	exists, err = c.sendBlocks(ctx, req, count, func(b Block) error {
		if isAmong(lost, b.Index) {
			return nil
		}
		return emit(b)
	})
	for i := 0; i < len(lost) && err == nil; i++ {
		err = emit(Block{Index: lost[i], Data: chunkstore.LostBlock})
	}
	return exists, err
}

// sendLost emits chunkstore.LostBlock for each requested block among the count blocks from req.First.
func sendLost(req ExportRequest, count int, emit func(Block) error) error {
	for block := req.First; block < req.First+count; block++ {
		if req.Only != nil && !req.Only.has(block) {
			continue
		}
		if err := emit(Block{Index: block, Data: chunkstore.LostBlock}); err != nil {
			return err
		}
	}
	return nil
}

// sendBlocks emits the requested blocks among the count blocks from req.First, and reports whether the chunk has a
// file.
func (c *core) sendBlocks(ctx context.Context, req ExportRequest, count int, emit func(Block) error) (exists bool, err error) {
	send := func(first, count int) (bool, error) {
		have := req.Have[min(first-req.First, len(req.Have)):]
		return c.store.Blocks(ctx, req.Chunk, req.Volume, first, count, have, req.Lost, func(block int, data []byte) error {
			return emit(Block{Index: block, Hole: data == nil, Data: data})
		})
	}
	if req.Only == nil {
		return send(req.First, count)
	}
	for first, n := range req.Only.runs(req.First, req.First+count) {
		if exists, err = send(first, n); err != nil {
			break
		}
	}
	return exists, err
}

// blockWriter writes whole blocks to a chunk, and joins neighbours into one write.
type blockWriter struct {
	space *reclaimer
	ref   backend.ChunkRef
	vol   backend.VolumeID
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

// distrust marks blocks as unverified. The marks are kept in the file, so a chunk without a file first gets one.
func (w *blockWriter) distrust(blocks []int) error {
	if _, exists := w.space.store.Age(w.ref.ID); !exists && len(blocks) > 0 {
		if err := errors.Join(w.put(Block{Index: blocks[0], Data: make([]byte, BlockBytes)}), w.flush()); err != nil {
			return err
		}
	}
	return w.space.store.Distrust(w.space.ctx, w.ref, w.vol, blocks)
}

// change makes one change of whole blocks, waiting while the disk is full.
func (w *blockWriter) change(kind backend.OpKind, off, length int64, data []byte) error {
	for {
		err := w.space.doQueued(&backend.Op{
			Kind: kind, Volume: w.vol, Epoch: state.StoreEpoch, Chunk: w.ref, Off: off, Len: length, Data: data,
		})
		if !errors.Is(err, backend.ErrNoSpace) {
			return err
		}
		w.space.setTrouble(problem.DiskFull, "the disk is full: copying blocks waits for space")
		if err := w.space.awaitSpace(); err != nil {
			return err
		}
	}
}

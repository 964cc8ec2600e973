package copyset

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/hugepage"
	"github.com/opencurve/curve-nbd/internal/planted"
)

var (
	pulledFromFollower = planted.MarkRare("catch-up: a chunk comes from another replica than the leader")
	pulledWithLosses   = planted.MarkRare("catch-up: no replica can send all blocks of a chunk")
)

// pullChunk brings the blocks req.Only of a chunk up to date, or all blocks if that is nil. It copies them from the
// first peer that has all of them. If no peer has, it copies what there is, marks the rest as lost and leaves it to a
// repair. A damaged source thus cannot keep a replica from catching up. pullChunk fails only if no peer answers.
func (n *installer) pullChunk(ctx context.Context, req ExportRequest) error {
	var errs []error
	var damaged []backend.ServerID
	taken := 0
	for server := range n.sources(ctx, req) {
		err := n.pullFrom(ctx, server, req)
		if err == nil || ctx.Err() != nil {
			return err
		}
		errs = append(errs, fmt.Errorf("%v from %v: %w", req.Chunk.ID, server, err))
		if repairable(err) {
			damaged = append(damaged, server)
		} else if errors.Is(err, backend.ErrExists) {
			taken++
		}
	}
	if taken > 0 && len(damaged) == 0 {
		return n.takeID(ctx, req.Chunk, req.Volume)
	}
	req.Lost = true
	for _, server := range damaged {
		if err := n.repairs.expectLosses(&repairJob{ref: req.Chunk, vol: req.Volume}); err != nil {
			return err
		}
		err := n.pullFrom(ctx, server, req)
		n.repairs.request(req.Chunk, req.Volume, func(error) {}) // each peer may have other blocks
		if err == nil {
			pulledWithLosses.Reached()
			return nil
		}
		errs = append(errs, fmt.Errorf("%v from %v: %w", req.Chunk.ID, server, err))
	}
	return errors.Join(append(errs, fmt.Errorf("%w: no replica could send %v", backend.ErrUnreachable, req.Chunk.ID))...)
}

// sources yields the peers to ask for a chunk: the leader, and then those of the others that answer. A leader that
// has just been silent comes last.
func (n *installer) sources(ctx context.Context, req ExportRequest) iter.Seq[backend.ServerID] {
	return func(yield func(backend.ServerID) bool) {
		peers := n.others()
		if len(peers) == 0 {
			return
		}
		leader, last := peers[0], n.silent.has(peers[0])
		if !last && !yield(leader) {
			return
		}
		for server := range n.answering(ctx, peers[1:], req.Chunk, req.Volume, req.MinApplied) {
			pulledFromFollower.Reached()
			if !yield(server) {
				return
			}
		}
		if last {
			yield(leader)
		}
	}
}

// pullFrom copies from one peer. If at most half of the chunk is requested, the blocks are simply copied. Otherwise
// they are compared first, so that only those that differ cross the network. They are also compared if the peer has
// damaged blocks, because this replica may have the last good copies.
func (n *installer) pullFrom(ctx context.Context, server backend.ServerID, req ExportRequest) error {
	ref, vol := req.Chunk, req.Volume
	compare := req.Only == nil || req.Lost || int64(req.Only.count())*BlockBytes > ref.Size/2
	var err error
	if compare {
		req.Have, _, err = n.store.Fingerprints(ctx, ref, vol)
	} else {
		err = n.checkFile(ctx, ref, vol)
	}
	if errors.Is(err, backend.ErrInvalid) {
		// The file belongs to another volume: see taken.go.
		n.slog.Error("a chunk cannot be stored: its id is taken", "chunk", ref.ID, "volume", vol, "err", err)
		return nil
	}
	if repairable(err) { // the file is damaged: copy all blocks
		req.Have, req.Only, compare = nil, nil, true
		n.resync.forget(ref.ID)
		err = n.store.Delete(ctx, vol, []backend.ChunkRef{ref})
	}
	if err != nil {
		return err
	}
	sent, info, err := n.copyFrom(ctx, server, req)
	if err != nil {
		return err
	}
	if !info.Exists {
		return n.store.Delete(ctx, vol, []backend.ChunkRef{ref})
	}
	w := blockWriter{space: n.space, ref: ref, vol: vol}
	if !compare { // holes are not sent
		for first, count := range req.Only.without(sent).runs(0, int(ref.Size/BlockBytes)) {
			if err := w.change(backend.OpTrim, int64(first)*BlockBytes, int64(count)*BlockBytes, nil); err != nil {
				return err
			}
		}
	}
	// A block that was not sent because this replica had the same data has two witnesses (see poll), and counts as
	// verified. A matching hole does not, because lost data also looks like a hole.
	return w.distrust(slices.DeleteFunc(info.Unverified, func(block int) bool {
		return req.Only != nil && !req.Only.has(block) || !sent.has(block) && block < len(req.Have) && req.Have[block] != 0
	}))
}

// checkFile returns an error if the file of a chunk is missing or damaged as a whole. It reads at most one block.
func (n *installer) checkFile(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID) error {
	_, _, err := n.store.Unverified(ctx, ref, vol, 0, 1)
	return err
}

// copyFrom writes the blocks that a peer sends, and returns which these were.
func (n *installer) copyFrom(ctx context.Context, server backend.ServerID, req ExportRequest) (sent BlockSet, info ExportInfo, err error) {
	w := blockWriter{space: n.space, ref: req.Chunk, vol: req.Volume}
	if buf := hugepage.Get(0); buf != nil { // It is aligned for direct writes.
		defer hugepage.Put(buf)
		w.data = *buf
	}
	info, err = n.export(ctx, server, req, n.timeout, func(b Block) error {
		n.pulled.Add(1)
		if !n.resync.complete { // later rounds are never paced, or the follower could stay behind for ever
			if err := n.throttle(ctx); err != nil {
				return err
			}
		}
		if err := w.put(b); err != nil {
			return err
		}
		sent = sent.with(int64(b.Index)*BlockBytes, BlockBytes)
		return nil
	})
	if err == nil {
		err = w.flush()
	}
	if err != nil { // the peer has not said which of the blocks are unverified
		_ = n.store.Distrust(n.ctx, req.Chunk, req.Volume, sent.list()) // the next try copies them again
		return nil, info, err
	}
	raise(&n.ceiling, info.Applied)
	return sent, info, nil
}

package copyset

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// resync is what a follower remembers from one installation to the next, so that it compares each chunk only
// once and then pulls only the blocks that have changed. applyMu guards it.
type resync struct {
	// source tracks the changes after the entry upTo. It last answered at the time asked.
	source       backend.ServerID
	cursor, upTo uint64
	asked        time.Time
	// stale has the chunks that were compared, each with the blocks that may be older than upTo.
	stale map[backend.ChunkID]BlockSet
	// complete says that all chunks of a raft snapshot were compared, so that only new writes are left.
	complete bool
}

// replayed records writes from the follower's own log. Before upTo, they set blocks back.
func (s *resync) replayed(applied uint64, ops []backend.Op) {
	for i := 0; i < len(ops) && applied < s.upTo; i++ {
		if blocks, compared := s.stale[ops[i].Chunk.ID]; compared {
			s.stale[ops[i].Chunk.ID] = blocks.with(ops[i].Off, ops[i].Len)
		}
	}
}

// forget has the next installation compare a chunk in full.
func (s *resync) forget(id backend.ChunkID) { delete(s.stale, id) }

// learnChanges adds the source's changes to the stale blocks, at least up to the entry min. If the source
// cannot tell, all chunks must be compared again, and the leader becomes the source.
func (n *installer) learnChanges(ctx context.Context, min uint64) {
	s := &n.resync
	c, err := n.askForChanges(ctx, s.source, s.cursor, min)
	if err != nil || !c.Known {
		leader, _ := n.node.Leader()
		*s = resync{source: leader, stale: make(map[backend.ChunkID]BlockSet)}
		if c, err = n.askForChanges(ctx, leader, 0, min); err != nil {
			n.slog.Debug("the leader does not track changed blocks", "err", err)
			c = Changes{Applied: min}
		}
	}
	s.cursor, s.upTo, s.asked = c.Cursor, c.Applied, time.Now()
	raise(&n.ceiling, s.upTo)
	for id, blocks := range c.Blocks {
		if known, compared := s.stale[id]; compared {
			s.stale[id] = known.union(blocks)
		}
	}
}

func (n *installer) askForChanges(ctx context.Context, server backend.ServerID, cursor, min uint64) (Changes, error) {
	peers, ok := n.opts.Peers.(ChangeSource)
	if !ok || server == 0 {
		return Changes{}, backend.ErrNotSupported
	}
	ctx, cancel := context.WithTimeout(ctx, repairTimeout)
	defer cancel()
	return peers.ListChanges(ctx, server, n.opts.ID, ChangesRequest{Follower: n.opts.Self, Cursor: cursor, MinApplied: min})
}

// syncChunk brings a chunk at least to the entry min.
func (n *installer) syncChunk(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, min uint64) error {
	s := &n.resync
	if time.Since(s.asked) > trackFor/5 {
		n.learnChanges(ctx, min)
	}
	blocks, compared := s.stale[ref.ID]
	if compared && len(blocks) == 0 {
		return nil
	}
	s.forget(ref.ID)
	req := ExportRequest{Chunk: ref, Volume: vol, MinApplied: s.upTo}
	if s.complete || compared { // new writes are never paced, or the follower could stay behind for ever
		req.Only = BlockSet{}.with(0, ref.Size)
	}
	few := compared && int64(blocks.count())*BlockBytes <= ref.Size/2
	if !few || n.pullBlocks(ctx, req, blocks) != nil {
		if err := n.pullChunk(ctx, req); err != nil {
			return err
		}
	}
	s.stale[ref.ID] = nil
	return nil
}

// pullBlocks copies blocks from the leader without comparing them. It leaves all trouble to pullChunk.
func (n *installer) pullBlocks(ctx context.Context, req ExportRequest, blocks BlockSet) error {
	leader, _ := n.node.Leader()
	req.Only = blocks
	sent, exists, err := n.copyFrom(ctx, leader, req)
	if err != nil {
		return err
	}
	if !exists {
		return backend.ErrNotFound
	}
	w := blockWriter{space: n.space, ref: req.Chunk, vol: req.Volume}
	for i := range min(len(blocks), len(sent)) {
		blocks[i] &^= sent[i]
	}
	for first, count := range blocks.runs(0, int(req.Chunk.Size/BlockBytes)) { // holes are not sent
		if err := w.change(backend.OpTrim, int64(first)*BlockBytes, int64(count)*BlockBytes, nil); err != nil {
			return err
		}
	}
	return nil
}

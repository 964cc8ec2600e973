package chunkstore

import (
	"context"
	"errors"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// On a replica, a block that fails its checksum after a crash was either being written, or is damaged. The store cannot
// know which, but the raft log and the other replicas can. So the block gets a provisional checksum, and is unverified
// until it is confirmed, or written or freed as a whole. Meanwhile it cannot be read, and never counts as a hole.

// ErrUnverified is the error of a read of an unverified block. See Confirm.
var ErrUnverified = errors.New("a block was not compared with other replicas since a crash")

// UnverifiedChunks lists the chunks with unverified blocks. It knows only of chunks that were loaded since Open.
func (s *Store) UnverifiedChunks() []backend.ChunkID {
	ids, _ := s.suspects.list()
	return ids
}

// hasUnverified says whether a range has an unverified block. Caller holds mu.
func (c *chunk) hasUnverified(off, length int64) bool {
	return c.replicated && length > 0 && c.suspects.touches(off, length)
}

// Unverified lists the unverified blocks among [first, first+count). unwritten are those of them for which NoteWrite was
// not called, so that nothing explains their mismatch.
func (s *scrubber) Unverified(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, first, count int) (blocks, unwritten []int, err error) {
	c, err := s.lockForBlocks(ctx, ref, vol, first, count)
	if err != nil || c == nil {
		return nil, nil, err
	}
	defer s.gate.leave()
	defer c.mu.RUnlock()
	blocks = c.suspects.among(first, first+count)
	return blocks, slices.DeleteFunc(slices.Clone(blocks), c.suspects.written.has), nil
}

// NoteWrite records that op, which was just applied, may also have been in progress at the crash. That explains a
// mismatch in the blocks that op covers in part. The next flush makes the record durable.
func (s *scrubber) NoteWrite(ctx context.Context, op *backend.Op) error {
	if op.Len == 0 || !s.suspects.has(op.Chunk.ID) {
		return nil
	}
	parts := partBlocks(op.Off, op.Len)
	blocks := slices.DeleteFunc(parts[:], func(block int) bool { return block < 0 })
	return s.withChunk(ctx, op.Chunk, op.Volume, blocks, func(c *chunk) error {
		before := c.suspects.written.n
		for _, block := range blocks {
			if c.suspects.has(block) {
				c.suspects.written.add(block, c.lay.blocks)
			}
		}
		if c.suspects.written.n > before {
			c.suspects.due = true
			s.syncer.changed(c)
		}
		return nil
	})
}

// Confirm marks unverified blocks as correct. The next flush makes that durable.
func (s *scrubber) Confirm(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, blocks []int) error {
	return s.withChunk(ctx, ref, vol, blocks, func(c *chunk) error {
		for _, block := range blocks {
			c.clearSuspect(block)
		}
		if c.suspects.due {
			s.syncer.changed(c)
		}
		s.suspects.update(c)
		return nil
	})
}

// Distrust marks blocks as unverified, because they were copied from unverified blocks. The next flush makes that
// durable.
func (s *scrubber) Distrust(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, blocks []int) error {
	if len(blocks) == 0 {
		return nil
	}
	return s.withChunk(ctx, ref, vol, blocks, func(c *chunk) error { return s.syncer.suspect(c, blocks, false) })
}

// withChunk calls do with the chunk's mu held exclusively and its file open. It does nothing if the chunk has no file,
// and fails if one of the blocks is out of range.
func (s *scrubber) withChunk(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, blocks []int, do func(*chunk) error) error {
	for _, block := range blocks {
		if err := ref.CheckRange(int64(block)*blockSize, blockSize); err != nil {
			return err
		}
	}
	for {
		c, err := s.lockForBlocks(ctx, ref, vol, 0, 0)
		if err != nil || c == nil {
			return err
		}
		c.mu.RUnlock()
		c.mu.Lock()
		evicted := c.gone || c.fileEvicted()
		if !evicted && c.state != stateAbsent {
			err = do(c)
		}
		c.mu.Unlock()
		s.gate.leave()
		if !evicted {
			return err
		}
	}
}

package chunkstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// A block that gets a new checksum after a crash was being written, or has rotten. The store cannot
// tell which, but other replicas can. With Options.Replicated, such a block is unverified until it is
// confirmed, or written as a whole.
//
// The first page of the file has a bit for each block from unverifiedOff on, the lowest bit first. It needs
// no checksum: a bit too many only costs a comparison. Older programs ignore it.
const unverifiedOff = 2 * sectorSize

// ErrUnverified is the error of a read of an unverified block. See Confirm and Tolerate.
var ErrUnverified = errors.New("a block was not compared with other replicas since a crash")

// unverifiedChunks are the chunks whose files are known to name unverified blocks.
type unverifiedChunks struct {
	mu  sync.Mutex
	ids map[backend.ChunkID]struct{}
}

func (u *unverifiedChunks) set(id backend.ChunkID, some bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case !some:
		delete(u.ids, id)
	case u.ids == nil:
		u.ids = map[backend.ChunkID]struct{}{id: {}}
	default:
		u.ids[id] = struct{}{}
	}
}

// UnverifiedChunks lists the chunks that wait for Confirm, of those that were used since Open.
func (s *Store) UnverifiedChunks() []backend.ChunkID { return s.recovery.unverified.list() }

func (u *unverifiedChunks) list() []backend.ChunkID {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Sorted(maps.Keys(u.ids))
}

// Unverified lists the unverified blocks among [first, first+count).
func (s *scrubber) Unverified(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, first, count int) (blocks []int, err error) {
	c, err := s.lockForBlocks(ctx, ref, vol, first, count)
	if err != nil || c == nil {
		return nil, err
	}
	defer s.gate.leave()
	defer c.mu.RUnlock()
	end := first + count
	for block := c.unverified.next(first, end); block < end; block = c.unverified.next(block+1, end) {
		blocks = append(blocks, block)
	}
	return blocks, nil
}

// Confirm says that blocks are right. After a crash they may be unverified again.
func (s *scrubber) Confirm(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, blocks []int) error {
	return s.withChunk(ctx, ref, vol, blocks, func(c *chunk) error {
		for _, block := range blocks {
			c.trust(block)
		}
		return s.recovery.saveUnverified(c)
	})
}

// Tolerate lets blocks be read although they stay unverified, for as long as the chunk is in memory.
func (s *scrubber) Tolerate(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, blocks []int) error {
	return s.withChunk(ctx, ref, vol, blocks, func(c *chunk) error {
		for _, block := range blocks {
			c.withheld.remove(block)
		}
		return nil
	})
}

// Distrust makes blocks unverified, because they are copies of such blocks. The next flush makes that durable.
func (s *scrubber) Distrust(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, blocks []int) error {
	if len(blocks) == 0 {
		return nil
	}
	return s.withChunk(ctx, ref, vol, blocks, func(c *chunk) error {
		for _, block := range blocks {
			c.distrust(block)
		}
		s.syncer.changed(c)
		return s.recovery.saveUnverified(c)
	})
}

// withChunk calls do with mu held exclusively and the file open, if the chunk has one, and has these blocks.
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

// withholdsHole says whether a hole in the range may be data that has rotten to zeros. Caller holds mu.
func (c *chunk) withholdsHole(off, length int64) bool {
	first, last := blocksOf(off, length)
	for block := first; block <= last && length > 0 && c.withheld.n > 0; block++ {
		if c.withheld.has(block) && c.table.entry(block) == 0 {
			return true
		}
	}
	return false
}

func (c *chunk) distrust(block int) {
	c.unverified.add(block, c.lay.blocks)
	c.withheld.add(block, c.lay.blocks)
}

func (c *chunk) trust(block int) {
	c.unverified.remove(block)
	c.withheld.remove(block)
}

// saveUnverified writes the bits, without a sync. Caller holds mu exclusively.
func (r *recovery) saveUnverified(c *chunk) error {
	bitmap := make([]byte, c.lay.blocks/8)
	for i := 0; i < len(bitmap) && c.unverified.n > 0; i++ {
		bitmap[i] = byte(c.unverified.words[i/8] >> (i % 8 * 8))
	}
	r.unverified.set(c.id, c.unverified.n > 0)
	_, err := c.file.WriteAt(bitmap, unverifiedOff)
	return disk.Error("note the unverified blocks of "+c.id.String(), err)
}

// loadUnverified takes the bits from the first page of the file. Caller holds mu exclusively.
func (r *recovery) loadUnverified(c *chunk, page *[pageSize]byte) {
	bitmap := page[unverifiedOff:][:c.lay.blocks/8]
	if !r.opts.Replicated || isZero(bitmap) {
		return
	}
	for block := range c.lay.blocks {
		if bitmap[block/8]&(1<<(block%8)) != 0 {
			c.distrust(block)
		}
	}
	r.unverified.set(c.id, true)
}

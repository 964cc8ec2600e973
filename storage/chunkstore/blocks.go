package chunkstore

import (
	"context"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/hugepage"
)

// BlockSize is the unit of checksums, in bytes. Replicas compare and repair a chunk block by block.
const BlockSize = blockSize

// exportStep is how many blocks are copied at once, under the chunk's lock.
const exportStep = 64

// verifyBlocks is how many blocks are verified under one hold of the chunk's lock. It is small, because a client's
// write may be waiting for that lock.
const verifyBlocks = 16

// scrubber reads, verifies and marks single blocks, so that replicas can be compared and repaired. It ignores
// epochs and layers, and holds a chunk's lock only for a few blocks at a time.
type scrubber struct {
	*common
	gate     *gate
	syncer   *syncer
	recovery *recovery
	cache    *chunkCache
}

// Sums appends the checksums of a chunk's blocks to dst, 0 for a block without space, and reports
// whether the chunk has a file. The checksums are those of the table: they say what the blocks
// should be. If the table is damaged, Sums fails with backend.ErrChecksum.
func (s *scrubber) Sums(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, dst []uint32) (sums []uint32, exists bool, err error) {
	c, err := s.lockForBlocks(ctx, ref, vol, 0, int(ref.Size/blockSize))
	if err != nil || c == nil {
		return dst, false, err
	}
	defer s.gate.leave()
	defer c.mu.RUnlock()
	if c.state == stateAbsent {
		return dst, false, nil
	}
	for block := range c.lay.blocks {
		dst = append(dst, c.table.entry(block))
	}
	return dst, true, nil
}

// fingerprint distinguishes two contents of a block. The checksum alone cannot: blocks that end with their own CRC-32C,
// as some of ext4's do, all have the same checksum.
func fingerprint(sum uint32, block []byte) uint64 { return uint64(sum)<<32 | xxhash.Sum64(block)>>32 }

// Fingerprint returns the value that Fingerprints reports for a block with this content. Pass nil for a hole.
func Fingerprint(block []byte) uint64 {
	if len(block) == 0 {
		return 0
	}
	return fingerprint(blockSum(block), block)
}

// Fingerprints reads a chunk, and returns the Fingerprint of each block, which is 0 for a hole. It returns nil if the
// chunk has no file. If the table is damaged, it fails with backend.ErrChecksum.
func (s *scrubber) Fingerprints(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID) (all []uint64, exists bool, err error) {
	if err := ref.CheckRange(0, 0); err != nil {
		return nil, false, err
	}
	all = make([]uint64, ref.Size/blockSize)
	exists, err = s.Blocks(ctx, ref, vol, 0, len(all), nil, true, func(block int, data []byte) error {
		all[block] = Fingerprint(data)
		return nil
	})
	if !exists {
		all = nil
	}
	return all, exists, err
}

// lockForBlocks returns the chunk with its mu and the store's gate held shared. If the chunk has no file, it returns
// nil and holds neither. None of the blocks [first, first+count) is unchecked.
func (s *scrubber) lockForBlocks(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, first, count int) (*chunk, error) {
	if err := s.gate.use(ctx); err != nil {
		return nil, err
	}
	off, length := int64(first)*blockSize, int64(count)*blockSize
	err := ref.CheckRange(off, length)
	var c *chunk
	if err == nil {
		c, err = s.cache.lockForRead(ref, vol, min(off, ref.Size-1), length)
	}
	if err != nil || c == nil {
		s.gate.leave()
		return nil, err
	}
	return c, nil
}

// Blocks reads and verifies the blocks [first, first+count) of a chunk, and calls emit for each one that differs from
// the caller's copy. have holds the fingerprints of that copy from block first on; blocks beyond the end of have count
// as holes. emit gets nil for a hole, and must not keep data after it returns. The chunk may change between two calls
// of emit.
//
// At a damaged block, Blocks fails with backend.ErrChecksum, unless lost is set: then emit gets LostBlock. exists
// reports whether the chunk has a file; without one, all its blocks are holes.
func (s *scrubber) Blocks(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, first, count int, have []uint64, lost bool,
	emit func(block int, data []byte) error) (exists bool, err error) {
	blocks := int(ref.Size / blockSize)
	if first < 0 || count < 0 || first > blocks || count > blocks-first {
		return false, fmt.Errorf("%w: blocks %d to %d of a chunk of %d", backend.ErrInvalid, first, first+count, blocks)
	}
	step := blockStep{lost: lost}
	if buf := hugepage.Get(exportStep * blockSize); buf != nil {
		defer hugepage.Put(buf)
		step.data = *buf
	}
	for done := 0; done < count || done == 0; done += exportStep {
		n := min(exportStep, count-done)
		was := have[min(done, len(have)):min(done+n, len(have))]
		here, err := s.copyBlocks(ctx, ref, vol, first+done, n, was, &step)
		if err != nil {
			return exists, err
		}
		exists = exists || here
		for i := range step.n {
			var data []byte
			if !step.hole[i] {
				data = step.data[(step.block[i]-first-done)*blockSize:][:blockSize]
			}
			if err := emit(step.block[i], data); err != nil {
				return exists, err
			}
		}
	}
	return exists, nil
}

// blockStep holds the blocks that one call of copyBlocks has copied out of a chunk.
type blockStep struct {
	n     int
	block [exportStep]int
	hole  [exportStep]bool
	data  []byte
	// lost says that a damaged block is replaced by LostBlock instead of causing an error.
	lost bool
}

func (s *scrubber) copyBlocks(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, first, count int, have []uint64, step *blockStep) (bool, error) {
	step.n = 0
	c, err := s.lockForBlocks(ctx, ref, vol, first, count)
	if err != nil {
		return false, err
	}
	exists := c != nil
	if exists {
		defer s.gate.leave()
		defer c.mu.RUnlock()
		exists = c.state != stateAbsent
	}
	if step.data == nil {
		step.data = make([]byte, exportStep*blockSize)
	}
	// If reading all at once fails, the blocks are read one by one, to find the damaged ones.
	allRead := exists && readRuns(mayWait, c.appendRuns(nil, step.data[:count*blockSize], first)...) == nil
	for i := range count {
		sum, was := uint32(0), uint64(0)
		if exists {
			sum = c.table.entry(first + i)
		}
		if i < len(have) {
			was = have[i]
		}
		if sum == 0 && was == 0 {
			continue
		}
		at := step.n
		step.block[at], step.hole[at] = first+i, sum == 0
		if sum != 0 {
			data := step.data[i*blockSize:][:blockSize]
			if !allRead {
				err = c.readBlocks(data, first+i, mayWait)
			}
			if err != nil {
				s.countDamage(err)
				if !step.lost || !isDamage(err) {
					return exists, err
				}
				if uint32(was>>32) == sum {
					continue // the caller may have the last good copy
				}
				copy(data, LostBlock)
			} else if was != 0 && fingerprint(sum, data) == was {
				continue
			}
		}
		step.n++
	}
	return exists, nil
}

// Damaged reads all blocks of a chunk, and appends to dst those that do not match their checksum or
// cannot be read. If the header or the table is damaged, it fails with backend.ErrChecksum.
func (s *scrubber) Damaged(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, dst []int) ([]int, error) {
	return s.Verify(ctx, ref, vol, dst, func(int64) error { return nil })
}

// Verify is Damaged with a rate limit: after each small step, it calls pace with the number of bytes that were read.
func (s *scrubber) Verify(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, dst []int, pace func(bytes int64) error) ([]int, error) {
	buf := make([]byte, verifyBlocks*blockSize)
	for first := 0; first < int(ref.Size/blockSize); first += verifyBlocks {
		read, err := s.verifyStep(ctx, ref, vol, first, buf, &dst)
		if err == nil && read > 0 {
			err = pace(read)
		}
		if err != nil {
			return dst, err
		}
	}
	return dst, nil
}

func (s *scrubber) verifyStep(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, first int, buf []byte, dst *[]int) (read int64, err error) {
	end := min(first+len(buf)/blockSize, int(ref.Size/blockSize))
	c, err := s.lockForBlocks(ctx, ref, vol, first, end-first)
	if err != nil || c == nil {
		return 0, err
	}
	defer s.gate.leave()
	defer c.mu.RUnlock()
	if c.state == stateAbsent {
		return 0, nil
	}
	for block := first; block < end; {
		n, data := c.runOf(block, end-block)
		if data {
			read += int64(n) * blockSize
		}
		// Read the whole run at once. If that fails, find the bad blocks one by one.
		if data && c.readBlocks(buf[:n*blockSize], block, mayWait) != nil {
			for i := range n {
				if c.readBlocks(buf[:blockSize], block+i, mayWait) != nil {
					*dst = append(*dst, block+i)
				}
			}
		}
		block += n
	}
	return read, nil
}

// StillDamaged says whether one of the blocks does not match its checksum, is lost, or is unverified.
func (s *scrubber) StillDamaged(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, blocks []int) (bool, error) {
	for _, block := range blocks {
		_, err := s.Blocks(ctx, ref, vol, block, 1, nil, false, func(int, []byte) error { return nil })
		if err != nil {
			return isDamage(err), err
		}
		if unverified, _, err := s.Unverified(ctx, ref, vol, block, 1); len(unverified) > 0 || err != nil {
			return len(unverified) > 0, err
		}
	}
	return false, nil
}

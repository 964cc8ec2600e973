package chunkstore

import (
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// A crash must not make a bad block look good. So the file of a chunk lists its suspect blocks:
//
//   - With Options.Replicated, these are the unverified ones: see unverified.go.
//   - Otherwise they are those that were found damaged, which never get a new checksum: see damage.go.
//
// A block is no longer suspect once it is written or freed as a whole. The next flush removes it from the file's list,
// after it has made the new content durable.
//
// The list is a bitmap at suspectOff in the first page of the file, with the lowest bit first. A bitmap of the same
// form for suspects.written is at writtenOff in the page of the seal.
const (
	suspectOff = 2 * sectorSize
	writtenOff = sectorSize
)

// suspects are the suspect blocks of a chunk. The chunk's mu guards them.
type suspects struct {
	blockSet
	// listed are those that the file lists. Invariant: it includes all suspect blocks.
	listed blockSet
	// written are the listed blocks of a replica that a write may have been changing at the crash, which explains their
	// mismatch.
	written blockSet
	// due says that the next flush must shorten the list. The holder of sync may change it with mu held shared.
	due bool
}

// maxRangesOfFile bounds the ranges that suspectChunks keeps for one file.
const maxRangesOfFile = 16

// suspectChunks lists the files that are known to have suspect blocks, or to be damaged as a whole. It keeps the first
// few affected ranges of each. mu guards byID.
type suspectChunks struct {
	mu   sync.Mutex
	byID map[backend.ChunkID][]backend.LostRange
}

// set replaces the ranges of a file.
func (s *suspectChunks) set(id backend.ChunkID, ranges ...backend.LostRange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(ranges) == 0 {
		delete(s.byID, id)
		return
	}
	if s.byID == nil {
		s.byID = map[backend.ChunkID][]backend.LostRange{}
	}
	s.byID[id] = slices.Clone(ranges[:min(len(ranges), maxRangesOfFile)])
}

// update notes the suspect blocks of c. Caller holds mu.
func (s *suspectChunks) update(c *chunk) {
	chunk, _ := splitLayerID(c.id)
	s.set(c.id, backend.RangesOf(c.vol.id, chunk, c.suspects.among(0, c.lay.blocks))...)
}

// setUnusable notes that a file is damaged as a whole. Its volume and size may be unknown.
func (s *suspectChunks) setUnusable(id backend.ChunkID, volume backend.VolumeID, size int64) {
	chunk, _ := splitLayerID(id)
	s.set(id, backend.LostRange{Volume: volume, Chunk: chunk, Len: max(size, 1)})
}

func (s *suspectChunks) has(id backend.ChunkID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byID[id]) > 0
}

// list returns the files in order, and their ranges.
func (s *suspectChunks) list() (ids []backend.ChunkID, ranges []backend.LostRange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ids = slices.Sorted(maps.Keys(s.byID))
	for _, id := range ids {
		ranges = append(ranges, s.byID[id]...)
	}
	return ids, ranges
}

// clearSuspect marks a block as no longer suspect. The caller holds mu exclusively, and must record a change of the chunk.
func (c *chunk) clearSuspect(block int) {
	if c.suspects.has(block) {
		c.suspects.remove(block)
		c.suspects.due = true
	}
}

// suspect adds blocks to the list. written says that a write may explain their mismatch. The next flush makes the list
// durable before it writes the table. Caller holds mu exclusively.
func (s *syncer) suspect(c *chunk, blocks []int, written bool) error {
	for _, block := range blocks {
		c.suspects.add(block, c.lay.blocks)
		c.suspects.listed.add(block, c.lay.blocks)
		if written {
			c.suspects.written.add(block, c.lay.blocks)
		} else {
			c.suspects.written.remove(block)
		}
	}
	c.newBlocks = true
	s.changed(c)
	return s.writeSuspects(c)
}

// shortenSuspects removes the blocks from the file's list that are suspect neither now nor in then, the set at the
// start of the flush. Caller holds sync, and has made the data up to the start of the flush durable.
func (s *syncer) shortenSuspects(c *chunk, then blockSet) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, block := range c.suspects.listed.among(0, c.lay.blocks) {
		if !then.has(block) && !c.suspects.has(block) {
			c.suspects.listed.remove(block)
			c.suspects.written.remove(block)
		}
	}
	return s.writeSuspects(c)
}

// writeSuspects writes the list, without a sync. Caller holds mu exclusively.
func (s *syncer) writeSuspects(c *chunk) error {
	s.suspects.update(c)
	_, err := c.file.WriteAt(c.suspects.listed.bitmap(c.lay.blocks), suspectOff)
	if c.replicated {
		_, second := c.file.WriteAt(c.suspects.written.bitmap(c.lay.blocks), c.lay.sealOff+writtenOff)
		err = errors.Join(err, second)
	}
	return disk.Error("list the suspect blocks of "+c.id.String(), err)
}

// loadSuspects takes the list from the first page of the file. Caller holds mu exclusively.
func (s *syncer) loadSuspects(c *chunk, page *[pageSize]byte) error {
	listed := blocksIn(page[suspectOff:][:c.lay.blocks/8])
	c.suspects = suspects{blockSet: listed.clone(), listed: listed}
	s.suspects.update(c)
	if listed.n == 0 || !c.replicated {
		return nil
	}
	written := make([]byte, c.lay.blocks/8)
	err := c.readFile(written, c.lay.sealOff+writtenOff)
	c.suspects.written = blocksIn(written)
	return err
}

// blocksIn returns the blocks whose bits are set.
func blocksIn(bitmap []byte) (b blockSet) {
	if isZero(bitmap) {
		return b
	}
	for block := range len(bitmap) * 8 {
		if bitmap[block/8]&(1<<(block%8)) != 0 {
			b.add(block, len(bitmap)*8)
		}
	}
	return b
}

// bitmap is the reverse of blocksIn. blocks is the number of blocks of the chunk.
func (b *blockSet) bitmap(blocks int) []byte {
	bitmap := make([]byte, blocks/8)
	for i := 0; i < len(bitmap) && b.n > 0; i++ {
		bitmap[i] = byte(b.words[i/8] >> (i % 8 * 8))
	}
	return bitmap
}

func (b *blockSet) clone() blockSet { return blockSet{slices.Clone(b.words), b.n} }

// among lists the blocks of the set in [first, end).
func (b *blockSet) among(first, end int) (blocks []int) {
	for block := b.next(first, end); block < end; block = b.next(block+1, end) {
		blocks = append(blocks, block)
	}
	return blocks
}

// touches says whether a range of bytes has one of the blocks.
func (b *blockSet) touches(off, length int64) bool {
	first, last := blocksOf(off, length)
	return b.next(first, last+1) <= last
}

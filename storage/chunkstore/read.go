package chunkstore

import (
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// blockBuf holds one block while part of it is read or merged.
type blockBuf [blockSize]byte

var blockBufs = sync.Pool{New: func() any { return new(blockBuf) }}

// access says how an operation may use the disk.
type access bool

const (
	// mayWait: the operation may wait for the disk.
	mayWait access = false
	// noWait: reads come from the page cache or fail with disk.ErrWouldBlock.
	noWait access = true
)

// read serves a read of a volume without versions.
func (cc *chunkCache) read(op *backend.Op) error {
	op.Hole = false
	c, err := cc.lockForRead(op.Chunk, op.Volume, op.Off, op.Len)
	if err != nil {
		return err
	}
	if c == nil {
		if err := cc.volumes.get(op.Volume).admit(op.Epoch); err != nil {
			return err
		}
		clear(op.Data)
		op.Hole = true
		return nil
	}
	defer c.mu.RUnlock()
	if err := c.vol.admit(op.Epoch); err != nil {
		return err
	}
	op.Hole, err = c.read(op.Data, op.Off, mayWait)
	return err
}

// lockForRead returns the chunk with mu held shared, or nil if the chunk has no file. The table is in memory, and no
// block of the range is unchecked.
func (cc *chunkCache) lockForRead(ref backend.ChunkRef, vol backend.VolumeID, off, length int64) (*chunk, error) {
	for {
		c, hasFile := cc.index.lookup(ref.ID)
		if c == nil && !hasFile {
			return nil, nil
		}
		if c == nil {
			var err error
			if c, err = cc.open(ref, cc.volumes.get(vol)); err != nil {
				return nil, err
			}
		}
		c.touch()
		c.mu.rLock()
		if c.gone {
			c.mu.RUnlock()
			continue
		}
		if err := c.checkOwner(ref, vol); err != nil {
			c.mu.RUnlock()
			return nil, err
		}
		if c.tableEvicted() {
			c.mu.RUnlock()
			if err := cc.tables.restore(c); err != nil {
				return nil, err
			}
			continue
		}
		if c.anyUnchecked(off, length) {
			c.mu.RUnlock()
			if err := cc.recovery.checkForRead(c, off, length); err != nil {
				return nil, err
			}
			continue
		}
		return c, nil
	}
}

// tryLockForRead locks mu shared if c can be read at once.
func (cc *chunkCache) tryLockForRead(c *chunk) bool {
	if !c.mu.TryRLock() {
		return false
	}
	if !c.gone && !c.tableEvicted() {
		return true
	}
	c.mu.RUnlock()
	if !c.mu.TryLock() {
		return false
	}
	awake := !c.gone && cc.tables.tryRestore(c)
	c.mu.Unlock()
	if !awake || !c.mu.TryRLock() {
		return false
	}
	if c.gone || c.tableEvicted() {
		c.mu.RUnlock()
		return false
	}
	return true
}

// read fills p from the chunk, and verifies every block. It reports whether the whole range is a hole. Caller holds mu.
func (c *chunk) read(p []byte, off int64, how access) (hole bool, err error) {
	if c.state == stateAbsent {
		clear(p)
		return true, nil
	}
	if c.hasUnverified(off, int64(len(p))) {
		return false, ErrUnverified
	}
	hole = true
	for len(p) > 0 {
		block, in := int(off/blockSize), off%blockSize
		n := min(blockSize-in, int64(len(p)))
		switch {
		case n < blockSize && c.table.entry(block) == 0:
			clear(p[:n])
		case n < blockSize:
			hole = false
			err = c.readPart(p[:n], block, in, how)
		default:
			blocks, data := c.runOf(block, len(p)/blockSize)
			n = int64(blocks) * blockSize
			if !data {
				clear(p[:n])
				break
			}
			hole = false
			err = readRuns(how, run{c, p[:n], block})
		}
		if err != nil {
			return false, err
		}
		p, off = p[n:], off+n
	}
	return hole, nil
}

// runOf returns the length of the run of blocks from block on, at most limit, that are all allocated or all holes. data
// reports which of the two.
func (c *chunk) runOf(block, limit int) (blocks int, data bool) {
	data = c.table.entry(block) != 0
	blocks = 1
	for blocks < limit && (c.table.entry(block+blocks) != 0) == data {
		blocks++
	}
	return blocks, data
}

func (c *chunk) readPart(p []byte, block int, in int64, how access) error {
	buf := blockBufs.Get().(*blockBuf)
	defer blockBufs.Put(buf)
	if err := c.readBlocks(buf[:], block, how); err != nil {
		return err
	}
	copy(p, buf[in:])
	return nil
}

// readBlocks fills p with whole, allocated blocks, and verifies each.
func (c *chunk) readBlocks(p []byte, block int, how access) error {
	for off, piece := range piecesOf(p, int64(block)*blockSize) {
		if how == noWait {
			if _, err := c.file.TryReadAt(piece, c.lay.dataOff+off); err != nil {
				return disk.ErrWouldBlock
			}
		} else if err := c.readFile(piece, c.lay.dataOff+off); err != nil {
			return err
		}
		if err := c.verify(piece, int(off/blockSize)); err != nil {
			clear(p)
			if how == noWait {
				return disk.ErrWouldBlock // listing or repairing the damage needs disk IO
			}
			return err
		}
	}
	return nil
}

// verify compares the blocks in p, of which block is the first, with the table.
func (c *chunk) verify(p []byte, block int) error {
	var entries pieceEntries
	var damaged []int
	for piece := range slices.Chunk(p, pieceBytes) {
		for i, sum := range entries.of(piece, c.upper) {
			if sum != c.table.entry(block) || isLost(sum, piece[i*blockSize:][:blockSize]) {
				damaged = append(damaged, block)
			}
			block++
		}
	}
	if damaged != nil {
		return &blockError{backend.ChunkRef{ID: c.id, Size: c.lay.size}, c.vol.id, damaged}
	}
	return nil
}

// extents appends the extents of [off, off+length). Caller holds mu.
func (c *chunk) extents(off, length int64, dst []backend.Extent) []backend.Extent {
	if c.state == stateAbsent {
		return backend.AppendExtent(dst, length, true)
	}
	for end := off + length; off < end; {
		block := int(off / blockSize)
		last := int((end - 1) / blockSize)
		blocks, data := c.runOf(block, last-block+1)
		if unverified := c.suspects.next(block, block+blocks); !data && unverified < block+blocks {
			blocks, data = max(unverified-block, 1), unverified == block // A suspect hole may be data that damage has zeroed.
		}
		next := min(int64(block+blocks)*blockSize, end)
		dst = backend.AppendExtent(dst, next-off, !data)
		off = next
	}
	return dst
}

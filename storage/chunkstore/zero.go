package chunkstore

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// zeros is the data for ranges of zeros that must be allocated on the disk.
var zeros [256 << 10]byte

// anyData says whether a block of the range has space. Caller holds mu.
func (c *chunk) anyData(off, length int64) bool {
	if c.state == stateAbsent {
		return false
	}
	for block := off / blockSize; block*blockSize < off+length; block++ {
		if c.table.entry(int(block)) != 0 {
			return true
		}
	}
	return false
}

// zero makes the range read as zeros. It frees whole blocks, or writes zeros to them if keep is set. Blocks that are
// covered in part are read, verified and zeroed in that part. Caller holds mu exclusively, and the state is dirty.
func (w *writer) zero(c *chunk, off, length int64, keep bool) error {
	defer w.cache.files.maps.noteTrim(c)
	first, last := blocksOf(off, length)
	w.shadow.beginChange(c, first, last)
	defer w.endChange(c, first, last)
	end := off + length
	if in := off % blockSize; in != 0 {
		to := min(blockSize, in+length)
		if err := w.zeroPart(c, int(off/blockSize), in, to, keep); err != nil {
			return err
		}
		off += to - in
	}
	if whole := (end - off) / blockSize; whole > 0 {
		w.syncer.intents.noteOverwrite(c, int(off/blockSize), int(off/blockSize+whole-1), func(int) uint32 { return zeroBlockSum })
		do := w.freeBlocks
		if keep {
			do = w.writeZeros
		}
		if err := do(c, int(off/blockSize), int(whole)); err != nil {
			return err
		}
		for _, block := range c.suspects.among(int(off/blockSize), int(off/blockSize+whole)) {
			c.clearSuspect(block)
			w.syncer.changed(c)
		}
		off += whole * blockSize
	}
	if off < end {
		return w.zeroPart(c, int(off/blockSize), 0, end-off, keep)
	}
	return nil
}

// zeroPart zeros the bytes [from, to) of a block.
func (w *writer) zeroPart(c *chunk, block int, from, to int64, keep bool) error {
	if c.table.entry(block) == 0 {
		if keep {
			return w.writeZeros(c, block, 1)
		}
		return nil
	}
	buf := blockBufs.Get().(*blockBuf)
	defer blockBufs.Put(buf)
	if err := c.readBlocks(buf[:], block, mayWait); err != nil {
		return err
	}
	clear(buf[from:to])
	w.syncer.intents.noteOverwrite(c, block, block, func(int) uint32 { return entryOf(buf[:], c.upper) })
	if !keep && isZero(buf[:]) {
		return w.freeBlocks(c, block, 1)
	}
	off := c.lay.dataOff + int64(block)*blockSize
	if err := c.mappedFile().Zero(off+from, to-from); err != nil {
		return w.recomputeAfterError(c, int64(block)*blockSize, blockSize, "zero", err)
	}
	c.setEntry(block, entryOf(buf[:], c.upper))
	w.syncer.changed(c)
	return nil
}

// freeBlocks frees the space of whole blocks.
func (w *writer) freeBlocks(c *chunk, first, count int) error {
	for count > 0 {
		blocks, data := c.runOf(first, count)
		if data {
			off := c.lay.dataOff + int64(first)*blockSize
			err := c.file.PunchHole(off, int64(blocks)*blockSize)
			if errors.Is(err, errors.ErrUnsupported) || errors.Is(err, unix.ENOSPC) {
				// On a full disk there may be no space for the metadata of another hole.
				err = w.zeroAtHome(c, first, blocks)
				if err != nil {
					return err
				}
			} else if err != nil {
				return w.recomputeAfterError(c, int64(first)*blockSize, int64(blocks)*blockSize, "free blocks of", err)
			} else {
				w.setFreed(c, first, blocks)
			}
		} else if c.upper {
			w.setFreed(c, first, blocks)
		}
		first, count = first+blocks, count-blocks
	}
	return nil
}

// zeroAtHome completes a trim that could not punch a hole into the chunk's own file: it writes zeros there instead.
// Blocks in places have been freed already, so it only updates their entries.
func (w *writer) zeroAtHome(c *chunk, first, count int) error {
	if !c.mapped {
		return w.writeZeros(c, first, count)
	}
	for block := first; block < first+count; block++ {
		if c.mappedFile().InPlace(int64(block) * blockSize) {
			w.setFreed(c, block, 1)
		} else if err := w.writeZeros(c, block, 1); err != nil {
			return err
		}
	}
	return nil
}

// setFreed records that blocks have no space. In an upper layer, they must hide those below.
func (w *writer) setFreed(c *chunk, first, count int) {
	entry := uint32(0)
	if c.upper && !w.opts.planted.has(skipHiding) {
		entry = zeroBlockSum
	}
	for block := first; block < first+count; block++ {
		c.setEntry(block, entry)
	}
	w.syncer.changed(c)
}

// writeZeros writes zeros to whole blocks, which allocates them.
func (w *writer) writeZeros(c *chunk, first, count int) error {
	for count > 0 {
		blocks := min(count, len(zeros)/blockSize)
		if err := w.space.allowBlocks(c, first, first+blocks-1, mayWait); err != nil {
			return err
		}
		off := c.lay.dataOff + int64(first)*blockSize
		if _, err := c.file.WriteAt(zeros[:blocks*blockSize], off); err != nil {
			return w.recomputeAfterError(c, int64(first)*blockSize, int64(blocks)*blockSize, "zero", err)
		}
		for block := first; block < first+blocks; block++ {
			c.setEntry(block, zeroBlockSum)
		}
		w.syncer.changed(c)
		first, count = first+blocks, count-blocks
	}
	return nil
}

// freeRange frees part of a chunk. If no block of it has space, it changes nothing, and sets no
// dirty mark.
func (w *writer) freeRange(op *backend.Op) (*chunk, error) {
	c, err := w.cache.lockForRead(op.Chunk, op.Volume, op.Off, op.Len)
	if err != nil {
		return nil, err
	}
	if c == nil {
		return nil, w.volumes.get(op.Volume).admit(op.Epoch)
	}
	some := c.anyData(op.Off, op.Len) || c.suspects.touches(op.Off, op.Len)
	err = c.vol.admit(op.Epoch)
	c.mu.RUnlock()
	if err != nil || !some {
		return c, err
	}
	if c, err = w.lockForChange(op); err != nil {
		return nil, err
	}
	defer c.mu.Unlock()
	return c, w.zero(c, op.Off, op.Len, false)
}

// freeChunk removes the file of a chunk, even of a damaged one.
func (w *writer) freeChunk(op *backend.Op) (*chunk, error) {
	vol := w.volumes.get(op.Volume)
	for {
		if c, hasFile := w.index.lookup(op.Chunk.ID); c == nil && !hasFile {
			return nil, vol.admit(op.Epoch)
		}
		c, err := w.cache.open(op.Chunk, vol)
		if isDamage(err) {
			if err := vol.admit(op.Epoch); err != nil {
				return nil, err
			}
			return nil, w.cache.removeFiles([]backend.ChunkRef{op.Chunk})
		}
		if err != nil {
			return nil, err
		}
		c.sync.Lock()
		if c.gone {
			c.sync.Unlock()
			continue
		}
		err = w.eraseFor(c, op)
		c.sync.Unlock()
		return c, err
	}
}

// eraseFor removes the file of c if op may do so. Caller holds sync.
func (w *writer) eraseFor(c *chunk, op *backend.Op) error {
	if err := c.checkOwner(op.Chunk, op.Volume); err != nil {
		return err
	}
	if err := c.vol.admit(op.Epoch); err != nil {
		return err
	}
	if err := w.syncer.leaveLog(c); err != nil {
		return err
	}
	if err := w.manifest.remove(c.id); err != nil { // not under mu, because it syncs
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.vol.admit(op.Epoch); err != nil { // a newer epoch has come meanwhile
		w.syncer.relist(c)
		return err
	}
	return w.cache.erase(c)
}

package chunkstore

import (
	"errors"

	"golang.org/x/sys/unix"
)

// zeros is written where zeros must have space.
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

// zero makes the range read as zeros. It frees whole blocks, or with keep writes zeros to them.
// Blocks that are covered in part are merged. Caller holds mu exclusively, and the state is dirty.
func (s *Store) zero(c *chunk, off, length int64, keep bool) error {
	end := off + length
	if in := off % blockSize; in != 0 {
		to := min(blockSize, in+length)
		if err := s.zeroPart(c, int(off/blockSize), in, to, keep); err != nil {
			return err
		}
		off += to - in
	}
	if whole := (end - off) / blockSize; whole > 0 {
		do := s.freeBlocks
		if keep {
			do = s.writeZeros
		}
		if err := do(c, int(off/blockSize), int(whole)); err != nil {
			return err
		}
		off += whole * blockSize
	}
	if off < end {
		return s.zeroPart(c, int(off/blockSize), 0, end-off, keep)
	}
	return nil
}

// zeroPart zeros the bytes [from, to) of a block.
func (s *Store) zeroPart(c *chunk, block int, from, to int64, keep bool) error {
	if c.table.entry(block) == 0 {
		if keep {
			return s.writeZeros(c, block, 1)
		}
		return nil
	}
	buf := blockBufs.Get().(*blockBuf)
	defer blockBufs.Put(buf)
	if err := c.readBlocks(buf[:], block, mayWait); err != nil {
		return err
	}
	clear(buf[from:to])
	if !keep && isZero(buf[:]) {
		return s.freeBlocks(c, block, 1)
	}
	off := c.lay.dataOff + int64(block)*blockSize
	if _, err := c.file.WriteAt(buf[from:to], off+from); err != nil {
		return s.adoptAfter(c, block, block, "zero", err)
	}
	c.setEntry(block, entryOf(buf[:], c.upper))
	s.changed(c)
	return nil
}

// freeBlocks frees the space of whole blocks.
func (s *Store) freeBlocks(c *chunk, first, count int) error {
	for count > 0 {
		blocks, data := c.runOf(first, count)
		if data {
			off := c.lay.dataOff + int64(first)*blockSize
			err := c.file.PunchHole(off, int64(blocks)*blockSize)
			if errors.Is(err, errors.ErrUnsupported) || errors.Is(err, unix.ENOSPC) {
				// On a full disk there may be no space for the metadata of another hole.
				err = s.writeZeros(c, first, blocks)
				if err != nil {
					return err
				}
			} else if err != nil {
				return s.adoptAfter(c, first, first+blocks-1, "free blocks of", err)
			} else {
				s.setFreed(c, first, blocks)
			}
		} else if c.upper {
			s.setFreed(c, first, blocks)
		}
		first, count = first+blocks, count-blocks
	}
	return nil
}

// setFreed records that blocks have no space. In an upper layer, they must hide those below.
func (s *Store) setFreed(c *chunk, first, count int) {
	entry := uint32(0)
	if c.upper && !s.opts.planted.has(skipHiding) {
		entry = zeroBlockSum
	}
	for block := first; block < first+count; block++ {
		c.setEntry(block, entry)
	}
	s.changed(c)
}

// writeZeros writes zeros to whole blocks, which so have space.
func (s *Store) writeZeros(c *chunk, first, count int) error {
	for count > 0 {
		blocks := min(count, len(zeros)/blockSize)
		if err := s.allowBlocks(c, first, first+blocks-1, mayWait); err != nil {
			return err
		}
		off := c.lay.dataOff + int64(first)*blockSize
		if _, err := c.file.WriteAt(zeros[:blocks*blockSize], off); err != nil {
			return s.adoptAfter(c, first, first+blocks-1, "zero", err)
		}
		for block := first; block < first+blocks; block++ {
			c.setEntry(block, zeroBlockSum)
		}
		s.changed(c)
		first, count = first+blocks, count-blocks
	}
	return nil
}

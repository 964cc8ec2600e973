package chunkstore

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// write stores p at off. If p covers a block in part, the rest of the block is read and verified
// first, so that no new checksum hides damage. If write returns disk.ErrWouldBlock, nothing was
// changed. Caller holds mu exclusively, and the state is dirty.
func (s *Store) write(c *chunk, p []byte, off int64, how access) error {
	end := off + int64(len(p))
	first, last := int(off/blockSize), int((end-1)/blockSize)
	headFrom, tailTo := off%blockSize, (end-1)%blockSize+1
	var headSum, tailSum uint32
	var err error
	if headFrom != 0 || (first == last && tailTo != blockSize) {
		head := p[:min(blockSize-headFrom, int64(len(p)))]
		if headSum, err = c.mergedSum(first, headFrom, head, how); err != nil {
			return err
		}
	}
	if last != first && tailTo != blockSize {
		if tailSum, err = c.mergedSum(last, 0, p[int64(len(p))-tailTo:], how); err != nil {
			return err
		}
	}
	if err := s.allowBlocks(c, first, last, how); err != nil {
		return err
	}
	if _, err := c.file.WriteAt(p, c.lay.dataOff+off); err != nil {
		return s.adoptAfter(c, first, last, "write", err)
	}
	for block := first; block <= last; block++ {
		switch at := int64(block)*blockSize - off; {
		case block == first && headSum != 0:
			c.setEntry(block, headSum)
		case block == last && tailSum != 0:
			c.setEntry(block, tailSum)
		default:
			c.setEntry(block, entryOf(p[at:at+blockSize], c.upper))
			c.trust(block)
		}
	}
	s.changed(c)
	return nil
}

// mergedSum returns the checksum that the block will have once p is stored at from.
func (c *chunk) mergedSum(block int, from int64, p []byte, how access) (uint32, error) {
	buf := blockBufs.Get().(*blockBuf)
	defer blockBufs.Put(buf)
	if err := c.readOrZero(buf, block, how); err != nil {
		return 0, err
	}
	copy(buf[from:], p)
	return entryOf(buf[:], c.upper), nil
}

func (c *chunk) readOrZero(buf *blockBuf, block int, how access) error {
	if c.table.entry(block) == 0 {
		clear(buf[:])
		return nil
	}
	return c.readBlocks(buf[:], block, how)
}

// adoptAfter handles a change that failed part-way: it makes the table entries match what the file
// has now. A block that cannot be read keeps its old entry, and later reads report a mismatch. The
// error is cause, wrapped.
func (s *Store) adoptAfter(c *chunk, first, last int, what string, cause error) error {
	buf := blockBufs.Get().(*blockBuf)
	defer blockBufs.Put(buf)
	changed := false
	for block := first; block <= last; block++ {
		err := c.readFile(buf[:], c.lay.dataOff+int64(block)*blockSize)
		if err == nil {
			sum := adoptedSum(c.table.entry(block), buf[:], c.upper)
			changed = changed || sum != c.table.entry(block)
			c.setEntry(block, sum)
		}
		changed = changed || err != nil
	}
	if changed {
		s.changed(c)
	}
	return disk.Error(what+" "+c.id.String(), cause)
}

// lockForChange returns the chunk with mu held exclusively and the state dirty, ready for op.
func (s *Store) lockForChange(op *backend.Op) (*chunk, error) {
	vol := s.volumes.get(op.Volume)
	for {
		c, err := s.open(op.Chunk, vol)
		if err != nil {
			return nil, err
		}
		c.touch()
		c.mu.Lock()
		if !c.gone && c.state != stateDirty {
			if err := s.checkChange(c, op); err != nil {
				c.mu.Unlock()
				return nil, err
			}
			c.mu.Unlock()
			c.sync.Lock()
			err := s.makeDirty(c)
			c.mu.Lock() // before sync is unlocked, so that nobody cleans it first
			c.sync.Unlock()
			if err != nil {
				c.mu.Unlock()
				return nil, err
			}
		}
		if c.gone || c.state != stateDirty {
			c.mu.Unlock()
			continue
		}
		if c.tableEvicted() {
			c.mu.Unlock()
			if err := s.restoreTable(c); err != nil {
				return nil, err
			}
			continue
		}
		err = s.checkChange(c, op)
		if err == nil {
			err = s.checkForChange(c, op)
		}
		if err != nil {
			c.mu.Unlock()
			return nil, err
		}
		return c, nil
	}
}

// checkChange checks a change under the chunk's lock. So no newer epoch can be admitted before the
// change is made. Caller holds mu.
func (s *Store) checkChange(c *chunk, op *backend.Op) error {
	if err := c.checkOwner(op.Chunk, op.Volume); err != nil {
		return err
	}
	if err := c.vol.admit(op.Epoch); err != nil {
		return err
	}
	if p := c.poison.Load(); p != nil {
		return p
	}
	return nil
}

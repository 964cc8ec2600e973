package chunkstore

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// writer changes the data and the checksum table of one chunk or layer, on the caller's goroutine. A change has three
// steps. lockForChange marks the chunk dirty, locks it and checks the epoch. Then write or zero changes the page cache.
// Last, the syncer is told, so that the next flush covers the chunk. The caller makes the changes of a chunk one at a
// time.
type writer struct {
	*common
	index    *index
	manifest *manifest
	volumes  *volumes
	tables   *tableCache
	syncer   *syncer
	recovery *recovery
	cache    *chunkCache
	space    *space
	marks    *dirtyMarks
	behind   *writeBehind
	shadow   *shadow
}

// apply carries out op on a volume that has never had a snapshot; layers.change handles the others. It returns the
// chunk, or nil if there is none.
func (w *writer) apply(op *backend.Op) (c *chunk, err error) {
	if op.Len == 0 {
		return nil, w.volumes.get(op.Volume).admit(op.Epoch)
	}
	switch keep := op.Flags.Has(backend.FlagNoHole); {
	case op.Kind == backend.OpWrite:
		if c, err = w.lockForChange(op); err == nil {
			err = w.write(c, op.Data, op.Off, mayWait)
			c.mu.Unlock()
			w.behind.noteWritten(c, op)
		}
	case op.Kind == backend.OpZero && keep:
		if c, err = w.lockForChange(op); err == nil {
			err = w.zero(c, op.Off, op.Len, true)
			c.mu.Unlock()
		}
	case op.Len == op.Chunk.Size:
		c, err = w.freeChunk(op)
	default:
		c, err = w.freeRange(op)
	}
	return c, err
}

// write stores p at off. If p covers a block in part, the rest of the block is read and verified
// first, so that no new checksum hides damage. If write returns disk.ErrWouldBlock, nothing was
// changed. Caller holds mu exclusively, and the state is dirty.
func (w *writer) write(c *chunk, p []byte, off int64, how access) error {
	if how == noWait && c.mapped && c.mappedFile().WriteWouldWait(c.lay.dataOff+off, int64(len(p))) {
		return disk.ErrWouldBlock
	}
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
	if err := w.space.allowBlocks(c, first, last, how); err != nil {
		return err
	}
	w.syncer.intents.noteOverwrite(c, first, last, func(block int) uint32 {
		switch {
		case block == first && headSum != 0:
			return headSum
		case block == last && tailSum != 0:
			return tailSum
		}
		return entryOf(p[int64(block)*blockSize-off:][:blockSize], c.upper)
	})
	w.shadow.beginChange(c, first, last)
	defer w.endChange(c, first, last)
	for at, piece := range piecesOf(p, off) {
		if n, err := c.writePiece(piece, at, w.opts.WriteBehind && how == mayWait); err != nil {
			if at > off {
				w.syncer.changed(c)
			}
			return w.recomputeAfterError(c, off, at+int64(n)-off, "write", err)
		}
	}
	if headSum != 0 {
		c.setEntry(first, headSum)
	}
	if tailSum != 0 {
		c.setEntry(last, tailSum)
	}
	w.syncer.written(c, first, last)
	return nil
}

// endChange tells the shadow (shadow.go) that the blocks are no longer being changed. The shadow uses a slot for each
// table page that is not yet in its chunk's file. If slots are scarce, endChange writes the table of c to free some.
func (w *writer) endChange(c *chunk, first, last int) {
	w.shadow.endChange(c, first, last)
	if w.shadow.scarce.Load() && !c.newBlocks && c.sync.TryLock() {
		_ = w.tables.writeTable(c) // after an error, c keeps its slots
		c.sync.Unlock()
	}
}

// writePiece stores a piece at off, and sets the table entries of the blocks that it covers completely. With bypass, a
// full-size piece whose blocks are all new bypasses the page cache, as when a replica is rebuilt. After an error, at
// most the first n bytes have changed.
func (c *chunk) writePiece(piece []byte, off int64, bypass bool) (n int, err error) {
	var room pieceEntries
	skip := min(-off&(blockSize-1), int64(len(piece)))
	entries := room.of(piece[skip:], c.upper)
	if bypass && int64(len(piece)) == pieceSize() && !c.anyData(off, int64(len(piece))) {
		n, err = len(piece), c.file.WriteUncached(piece, c.lay.dataOff+off)
	} else {
		n, err = c.file.WriteAt(piece, c.lay.dataOff+off)
	}
	if err != nil && c.mapped {
		return len(piece), err // a chunk with places is not written front to back, so any byte may have changed
	}
	if err != nil {
		return n, err
	}
	for i, entry := range entries {
		block := int((off+skip)/blockSize) + i
		c.setEntry(block, entry)
		c.clearSuspect(block)
	}
	return n, nil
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

// recomputeAfterError handles a change that failed part-way. It recomputes the table entries of the range that the change may
// have modified from what the file has now. A block that cannot be read keeps its old entry, and later reads report a
// mismatch. It returns cause, wrapped.
func (w *writer) recomputeAfterError(c *chunk, off, length int64, what string, cause error) error {
	buf := blockBufs.Get().(*blockBuf)
	defer blockBufs.Put(buf)
	changed := c.mapped // a place may have been copied into the chunk's own file
	first, last := blocksOf(off, length)
	for block := first; block <= last && length > 0; block++ {
		err := c.readFile(buf[:], c.lay.dataOff+int64(block)*blockSize)
		if err == nil {
			sum := c.recoveredSum(block, buf[:])
			changed = changed || sum != c.table.entry(block)
			c.setEntry(block, sum)
		}
		changed = changed || err != nil
	}
	if changed {
		w.syncer.changed(c)
	}
	return disk.Error(what+" "+c.id.String(), cause)
}

// lockForChange returns the chunk with mu held exclusively and the state dirty, ready for op.
func (w *writer) lockForChange(op *backend.Op) (*chunk, error) {
	vol := w.volumes.get(op.Volume)
	for {
		c, err := w.cache.open(op.Chunk, vol)
		if err != nil {
			return nil, err
		}
		c.touch()
		c.mu.Lock()
		if !c.gone && c.state != stateDirty {
			if err := w.checkChange(c, op); err != nil {
				c.mu.Unlock()
				return nil, err
			}
			c.mu.Unlock()
			c.sync.Lock()
			err := w.marks.makeDirty(c)
			c.mu.Lock() // before sync is unlocked, so that the cleaner cannot clear the mark again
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
			if err := w.tables.restore(c); err != nil {
				return nil, err
			}
			continue
		}
		err = w.checkChange(c, op)
		if err == nil {
			err = w.recovery.checkForChange(c, op)
		}
		if err != nil {
			c.mu.Unlock()
			return nil, err
		}
		return c, nil
	}
}

// lockOwn is lockForChange for a change that the store makes itself. It uses the volume's newest epoch, so it is never
// fenced.
func (w *writer) lockOwn(op *backend.Op) (*chunk, error) {
	for {
		op.Epoch = w.volumes.get(op.Volume).fence.Newest()
		c, err := w.lockForChange(op)
		if !errors.Is(err, backend.ErrStaleEpoch) {
			return c, err
		}
	}
}

// checkChange checks that the chunk belongs to op's volume, that op's epoch is not stale, and that the chunk is not
// poisoned. Caller holds mu, and keeps it until the change is made, so that no change of a newer epoch can get in
// between.
func (w *writer) checkChange(c *chunk, op *backend.Op) error {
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

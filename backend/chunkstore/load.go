package chunkstore

import (
	"fmt"
	"io"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// open returns the chunk in memory, and loads it if need be. The caller locks it. If it is gone by
// then, the caller calls open again.
func (s *Store) open(ref backend.ChunkRef, vol *volume) (*chunk, error) {
	c, _ := s.index.lookup(ref.ID)
	if c != nil {
		return c, nil
	}
	c = s.newChunk(ref, vol)
	c.sync.Lock()
	defer c.sync.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	in, hasFile := s.index.insert(c)
	if in != c {
		return in, nil
	}
	c.used.Store(true)
	s.opened.add(c)
	s.makeRoom()
	s.counters.opens.Add(1)
	if !hasFile {
		return c, nil
	}
	if err := s.load(c); err != nil {
		s.forget(c)
		return nil, err
	}
	return c, nil
}

// forget removes c from memory. Caller holds both locks.
func (s *Store) forget(c *chunk) {
	if c.queued {
		c.vol.removeDirty(c)
	}
	c.gone = true
	s.dropTable(c)
	s.index.remove(c)
	s.opened.remove(c)
	s.closeFile(c)
}

func (s *Store) closeFile(c *chunk) {
	if c.file == nil {
		return
	}
	if err := c.file.Close(); err != nil {
		s.log.Warn("closing a chunk file", "chunk", c.id, "err", err)
	}
	c.file = nil
}

func (s *Store) openFile(c *chunk) error {
	var f disk.File
	err := s.withFile(func() (err error) {
		f, err = s.fs.Open(c.path)
		return err
	})
	if disk.NotExist(err) {
		return lostFileError{fmt.Errorf("%w: file of %v is missing: %w%s", backend.ErrChecksum, c.id, err, s.cure())}
	}
	if err != nil {
		return disk.Error("open "+c.id.String(), err)
	}
	c.file = f
	return nil
}

// load reads header and table, and reconciles a chunk that a crash left dirty. If it fails, the
// caller must forget c. Caller holds both locks.
func (s *Store) load(c *chunk) error {
	if err := s.openFile(c); err != nil {
		return err
	}
	var head [pageSize]byte
	if err := c.readHead(&head); err != nil {
		return err
	}
	want, _ := s.index.age(c.id)
	sector := (*[sectorSize]byte)(head[:])
	if isZero(sector[:]) && want == 0 {
		return s.discardLostCreation(c)
	}
	if isZero(sector[:]) {
		return lostFileError{fmt.Errorf("%w: file %s of %v was flushed, but is empty now%s", backend.ErrChecksum, c.path, c.id, s.cure())}
	}
	h, err := decodeHeader(sector, headerMagic)
	if err != nil {
		return fmt.Errorf("%v: %w", c.id, err)
	}
	if h.chunk != c.id {
		return fmt.Errorf("%w: file of %v holds %v", backend.ErrChecksum, c.id, h.chunk)
	}
	if h.size != c.lay.size {
		return fmt.Errorf("%w: %v is of %d bytes, the operation says %d", backend.ErrInvalid, c.id, h.size, c.lay.size)
	}
	age := decodeAge(head[ageOff:], c.id)
	if age != 0 && age < want {
		return lostFileError{fmt.Errorf("%w: file of %v is an old copy: the age of %s is %d, it was %d before%s", backend.ErrChecksum, c.id, c.path, age, want, s.cure())}
	}
	s.index.expect(c.id, age)
	if !s.frozen.Load() {
		s.manifest.add(c.id, max(age, 1))
	}
	c.vol = s.volumes.get(h.volume)
	s.loadUnverified(c, &head)
	s.allocTable(c)
	if err := c.readFile(c.table, tableOff); err != nil {
		return err
	}
	c.tableSum = c.table.sum()
	c.synced = true // Open has synced the whole file system
	if h.mark == markDirty {
		return s.reconcile(c)
	}
	if c.tableSum != h.tableSum {
		return fmt.Errorf("%w: table of %v has sum %#x, its header says %#x", backend.ErrChecksum, c.id, c.tableSum, h.tableSum)
	}
	c.state, c.sealed = stateClean, true
	return nil
}

// discardLostCreation handles a file with a blank header. If it has no seal either, it was made
// shortly before a crash and never flushed, so it is removed. If another crash undoes the removal,
// the header is still blank.
func (s *Store) discardLostCreation(c *chunk) error {
	var seal [sectorSize]byte
	if err := c.readFile(seal[:], c.lay.sealOff); err != nil {
		return err
	}
	if !isZero(seal[:]) {
		return fmt.Errorf("%w: header of %v is blank, but its seal says that it was written", backend.ErrChecksum, c.id)
	}
	if s.frozen.Load() {
		// The file stays. The next load comes here again.
		s.closeFile(c)
		s.clearAbsent(c)
		return nil
	}
	if err := s.unlink(c); err != nil {
		return err
	}
	s.closeFile(c)
	s.clearAbsent(c)
	if s.index.setFile(c.id, false) {
		s.counters.chunks.Add(-1)
	}
	s.counters.lost.Add(1)
	s.log.Info("removed a chunk file that was never flushed before a crash", "chunk", c.id, "volume", c.vol.id)
	return nil
}

// reconcile sees to it that the table matches the data after a crash. The data is on the disk already.
// If another crash loses the new table, the mark is still set, and the table is computed again.
func (s *Store) reconcile(c *chunk) error {
	c.state = stateDirty
	c.touched.Store(s.tick.Load())
	var seal [sectorSize]byte
	if err := c.readFile(seal[:], c.lay.sealOff); err != nil {
		return err
	}
	c.sealed = !isZero(seal[:])
	if s.opts.planted.has(skipReconcile) {
		return nil
	}
	s.counters.reconciled.Add(1)
	c.unchecked = allBlocks(c.lay.blocks)
	if !c.upper && !s.frozen.Load() {
		return nil // each block is checked when it is needed
	}
	if err := s.check(c, 0, c.lay.blocks-1); err != nil {
		return err
	}
	if s.frozen.Load() {
		// Nothing can be written, so the chunk counts as clean and may be removed from memory.
		c.state, c.dirtyPages, c.duePages, c.newBlocks = stateClean, 0, 0, false
		return nil
	}
	return s.keepNewBlocks(c)
}

// keepNewBlocks makes the entries of new blocks durable, whose data is. If such a block was freed
// before that, a crash could show those below again. Caller holds both locks.
func (s *Store) keepNewBlocks(c *chunk) error {
	if !c.newBlocks {
		return nil
	}
	if err := s.writeTable(c); err != nil {
		return err
	}
	if err := s.syncFile(c); err != nil {
		return err
	}
	c.newBlocks, c.synced = false, true
	return nil
}

// adoptedSum returns the table entry that matches the content of a block. Zeros become a hole,
// unless the old entry says that they are zeros with space. If an upper layer had the block, it was
// freed there, and goes on hiding those below.
func adoptedSum(entry uint32, block []byte, upper bool) uint32 {
	if isZero(block) && entry != zeroBlockSum && (entry == 0 || !upper) {
		return 0
	}
	return entryOf(block, upper)
}

// readFile fills p from the file. Bytes beyond its end are zeros.
func (c *chunk) readFile(p []byte, off int64) error {
	n, err := c.file.ReadAt(p, off)
	if err != nil && err != io.EOF {
		return disk.Error("read "+c.id.String(), err)
	}
	clear(p[n:])
	return nil
}

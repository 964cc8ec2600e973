package chunkstore

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
	"github.com/opencurve/curve-nbd/backend/internal/filesys"
)

// errChanged: the chunk changed while it was being cleaned, so it stays dirty.
var errChanged = errors.New("chunk changed meanwhile")

// makeDirty prepares c for changes: it creates the file of an absent chunk, and durably marks a
// clean one. Caller holds sync.
func (s *Store) makeDirty(c *chunk) error {
	if c.gone || c.state == stateDirty {
		return nil
	}
	if p := c.poison.Load(); p != nil {
		return p
	}
	if c.state == stateAbsent {
		return s.create(c)
	}
	filesys.ExpectSize(c.file, c.lay.dataOff+c.lay.size) // the file may be of an older release
	if !s.opts.planted.has(skipDirtyMark) {
		age := s.nextAge(c.id)
		if err := s.writeDirtyHeader(c, age); err != nil {
			return err
		}
		if err := s.syncFile(c); err != nil {
			return s.poison(c, err)
		}
		s.index.expect(c.id, age)
		s.manifest.add(c.id, age)
		s.counters.dirtyMarks.Add(1)
	}
	c.mu.Lock()
	c.state = stateDirty
	c.mu.Unlock()
	return nil
}

// create creates the file with the dirty mark set. It syncs nothing: until the first flush, a crash
// may remove the file with all its content. Table and seal get their space now, so that a later
// flush cannot run out of it.
func (s *Store) create(c *chunk) error {
	if err := s.allow(c.lay.sealOff+pageSize, mayWait); err != nil {
		return err
	}
	var f disk.File
	create := func() (err error) {
		f, err = s.fs.Create(c.path)
		return err
	}
	err := s.withFile(create)
	if errors.Is(err, fs.ErrExist) {
		// An earlier create failed, and so did the removal of its file.
		if err = s.fs.Remove(c.path); err == nil {
			err = s.withFile(create)
		}
	}
	if err != nil {
		return disk.Error("create "+c.id.String(), err)
	}
	c.mu.Lock()
	c.file = f
	c.mu.Unlock()
	filesys.ExpectSize(f, c.lay.dataOff+c.lay.size)
	age := s.nextAge(c.id)
	err = s.writeDirtyHeader(c, age)
	if err == nil {
		if _, werr := f.WriteAt(zeros[:c.lay.sealOff+pageSize-tableOff], tableOff); werr != nil {
			err = disk.Error("create "+c.id.String(), werr)
		}
	}
	c.entryDirty = true
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		s.undoCreate(c)
		return err
	}
	s.allocTable(c)
	clear(c.table)
	c.tableSum = 0
	c.state = stateDirty
	s.Expect(c.id, age)
	return nil
}

// undoCreate removes the file after create has failed. Caller holds both locks.
func (s *Store) undoCreate(c *chunk) {
	if err := errors.Join(s.fs.Remove(c.path), c.file.Close()); err != nil {
		s.log.Warn("cannot remove a chunk file whose creation failed", "chunk", c.id, "err", err)
	}
	s.clearAbsent(c)
}

// unlink removes the file of c, after its entry in the manifest. That takes a sync, unless the caller has
// unlisted the file before it took mu.
func (s *Store) unlink(c *chunk) error {
	if err := s.manifest.remove(c.id); err != nil {
		return err
	}
	if err := s.fs.Remove(c.path); err != nil && !disk.NotExist(err) {
		return disk.Error("remove "+c.id.String(), err)
	}
	return nil
}

// erase removes the file. The removal is durable when the directory is synced. Caller holds both
// locks.
func (s *Store) erase(c *chunk) error {
	if c.state == stateAbsent {
		return nil
	}
	if err := s.unlink(c); err != nil {
		return err
	}
	s.closeFile(c)
	s.clearAbsent(c)
	s.opened.add(c) // its file may have been evicted
	c.entryDirty = true
	if s.index.setFile(c.id, false) {
		s.counters.chunks.Add(-1)
	}
	s.changed(c)
	return nil
}

// clean flushes c and removes the dirty mark. The mark stays if some blocks have to be checked, because
// Close must not wait for that. clean returns errChanged if c changes meanwhile. Caller holds sync.
func (s *Store) clean(c *chunk) error {
	if err := s.flushWhole(c); err != nil {
		return err
	}
	c.mu.Lock()
	if c.gone || c.state != stateDirty || c.unchecked.n > 0 {
		c.mu.Unlock()
		return nil
	}
	if c.gen != c.flushedGen || c.dirtyPages != 0 {
		c.mu.Unlock()
		return errChanged
	}
	if err := s.reopenFile(c); err != nil {
		c.mu.Unlock()
		return err
	}
	c.state = stateCleaning
	if c.table != nil {
		c.tableSum = c.table.sum()
	}
	sum := c.tableSum
	c.mu.Unlock()

	err := s.writeSeal(c)
	if err == nil {
		err = s.writeCleanHeader(c, sum)
	}
	if err == nil {
		if err = s.syncFile(c); err != nil {
			err = s.poison(c, err)
		}
	}
	// After an error too the header on the disk may say clean, which is true. So the state
	// must be clean: then the next change sets the mark again.
	c.mu.Lock()
	c.state = stateClean
	c.mu.Unlock()
	if err == nil {
		s.counters.cleans.Add(1)
	}
	return err
}

// writeDirtyHeader writes the header with the dirty mark, and the age. Caller holds sync.
func (s *Store) writeDirtyHeader(c *chunk, age uint64) error {
	var head [2 * sectorSize]byte
	header{mark: markDirty, chunk: c.id, volume: c.vol.id, size: c.lay.size}.encode((*[sectorSize]byte)(head[:]), headerMagic)
	encodeAge(head[ageOff:], c.id, age)
	return c.writeHead(head[:])
}

// writeCleanHeader writes the header without the mark. Caller holds sync.
func (s *Store) writeCleanHeader(c *chunk, tableSum uint32) error {
	var sector [sectorSize]byte
	header{mark: markClean, chunk: c.id, volume: c.vol.id, size: c.lay.size, tableSum: tableSum}.encode(&sector, headerMagic)
	return c.writeHead(sector[:])
}

func (c *chunk) writeHead(b []byte) error {
	if _, err := c.file.WriteAt(b, 0); err != nil {
		return disk.Error(fmt.Sprintf("write the header of %v", c.id), err)
	}
	return nil
}

// writeSeal writes the seal, if the header is durable and there is no seal yet. Caller holds sync.
func (s *Store) writeSeal(c *chunk) error {
	if c.sealed || !c.synced {
		return nil
	}
	var sector [sectorSize]byte
	header{mark: markNone, chunk: c.id, volume: c.vol.id, size: c.lay.size}.encode(&sector, sealMagic)
	if _, err := c.file.WriteAt(sector[:], c.lay.sealOff); err != nil {
		return disk.Error(fmt.Sprintf("write the seal of %v", c.id), err)
	}
	c.sealed = true
	return nil
}

// syncFile makes the content of the file durable. Caller holds sync.
func (s *Store) syncFile(c *chunk) error {
	if s.opts.planted.has(skipDataSync) {
		return nil
	}
	if err := c.file.SyncData(); err != nil {
		return disk.Error(fmt.Sprintf("sync %v", c.id), err)
	}
	return nil
}

// poison records a failed sync, and returns the error for the flush.
func (s *Store) poison(c *chunk, err error) error {
	p := &poisonError{err: err}
	if c.poison.CompareAndSwap(nil, p) {
		s.counters.poisoned.Add(1)
		s.log.Error("a sync failed: changes and flushes of this chunk fail from now on", "chunk", c.id, "volume", c.vol.id, "err", err)
	}
	c.mu.Lock()
	if !c.queued && !c.gone {
		c.queued = true
		c.vol.addDirty(c)
	}
	c.mu.Unlock()
	return fmt.Errorf("%w: %w", backend.ErrIO, err)
}

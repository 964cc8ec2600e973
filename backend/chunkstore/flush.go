package chunkstore

import (
	"errors"
	"fmt"
	"math/bits"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// The way of a flush:
//
//	Submit ── volume.waiting ──► flush worker: beginRun, give each dirty chunk to
//	a sync worker, wait, complete the operations of the run, repeat while some wait.
//
// The volume is in the flush workers' queue at most once (volume.flushing).

// tableBuf has the table pages that a flush writes.
type tableBuf [maxTablePages * pageSize]byte

var tableBufs = sync.Pool{New: func() any { return new(tableBuf) }}

// syncJob asks a sync worker to flush one chunk of a run.
type syncJob struct {
	vol *volume
	c   *chunk
}

func (s *Store) enqueueFlush(op *backend.Op) {
	s.counters.flushOps.Add(1)
	s.flushSlots <- struct{}{}
	vol := s.volumes.get(op.Volume)
	vol.mu.Lock()
	vol.waiting = append(vol.waiting, op)
	start := !vol.flushing
	vol.flushing = true
	vol.mu.Unlock()
	if start {
		s.flushers <- vol
	}
}

func (s *Store) flushWorker() {
	defer s.flushDone.Done()
	for vol := range s.flushers {
		for vol.beginRun() {
			s.runFlush(vol)
		}
	}
}

// runFlush flushes the chunks of the run and completes its operations.
func (s *Store) runFlush(vol *volume) {
	s.counters.flushRuns.Add(1)
	for i, c := range vol.runList {
		if i == len(vol.runList)-1 {
			s.flushForRun(vol, c) // do the last one here: a lone chunk needs no other goroutine
			break
		}
		vol.run.Add(1)
		s.syncers <- syncJob{vol: vol, c: c}
	}
	vol.run.Wait()
	var err error
	if p := vol.runError.Load(); p != nil {
		err = *p
	}
	clear(vol.runList)
	for i, op := range vol.runOps {
		vol.runOps[i] = nil
		<-s.flushSlots
		opErr := vol.admit(op.Epoch)
		if opErr == nil {
			opErr = err
		}
		s.finish(op, opErr)
	}
}

func (s *Store) syncWorker() {
	defer s.syncDone.Done()
	for job := range s.syncers {
		s.flushForRun(job.vol, job.c)
		job.vol.run.Done()
	}
}

func (s *Store) flushForRun(vol *volume, c *chunk) {
	if s.opts.WriteBehind {
		s.writeOut(c)
	}
	c.sync.Lock()
	defer c.sync.Unlock()
	err := s.flushChunk(c, true)
	if err == nil {
		return
	}
	failed := err // a copy, so that only a failure allocates
	vol.runError.CompareAndSwap(nil, &failed)
	// Queue the chunk again: the next flush must try again, or fail too.
	c.mu.RLock()
	if !c.gone && !c.queued {
		c.queued = true
		vol.addDirty(c)
	}
	c.mu.RUnlock()
}

// flushChunk makes the changes of c durable: data, due table pages, and the directory entry. forRun
// says that c was removed from its volume's list. Caller holds sync.
func (s *Store) flushChunk(c *chunk, forRun bool) error {
	buf := tableBufs.Get().(*tableBuf)
	defer tableBufs.Put(buf)
	c.mu.RLock()
	if c.gone {
		c.mu.RUnlock()
		return nil // it was flushed before it was removed from memory
	}
	if forRun {
		c.queued = false
	}
	gen, pages := c.gen, c.duePages
	for left, i := pages, 0; left != 0; left &= left - 1 {
		page := bits.TrailingZeros32(left)
		copy(buf[i*pageSize:], c.table.pages(page, page+1))
		i++
	}
	c.dirtyPages &^= pages
	c.duePages = 0
	newBlocks := c.newBlocks
	c.newBlocks = false
	c.mu.RUnlock()
	if p := c.poison.Load(); p != nil {
		return p
	}
	if c.file != nil && (gen != c.flushedGen || pages != 0 || !c.synced) {
		if newBlocks && !s.opts.planted.has(entriesFirst) {
			if err := s.syncFile(c); err != nil {
				return s.poison(c, err)
			}
		}
		if err := s.flushFile(c, pages, buf); err != nil {
			return err
		}
	}
	if err := s.flushEntry(c); err != nil {
		return err
	}
	c.flushedGen = gen
	return nil
}

// flushWhole makes all changes of c durable, including all table pages. Caller holds sync.
func (s *Store) flushWhole(c *chunk) error {
	c.mu.RLock()
	c.duePages = c.dirtyPages
	c.mu.RUnlock()
	return s.flushChunk(c, false)
}

// flushFile writes the table pages in buf, and syncs the file.
func (s *Store) flushFile(c *chunk, pages uint32, buf *tableBuf) error {
	length := min(pageSize, int(c.lay.tableBytes))
	for left, i := pages, 0; left != 0 && !s.opts.planted.has(skipTableWrite); left &= left - 1 {
		if err := c.writeTablePage(bits.TrailingZeros32(left), buf[i*pageSize:i*pageSize+length]); err != nil {
			c.mu.RLock()
			c.dirtyPages |= pages
			c.duePages |= pages
			c.newBlocks = c.upper
			c.mu.RUnlock()
			return disk.Error(fmt.Sprintf("write the table of %v", c.id), err)
		}
		i++
	}
	if err := s.syncFile(c); err != nil {
		return s.poison(c, err)
	}
	c.synced = true
	s.counters.fileSyncs.Add(1)
	// The next sync makes the seal durable. Without it the flush is still good.
	if err := s.writeSeal(c); err != nil {
		s.log.Warn("cannot write the seal of a chunk", "chunk", c.id, "err", err)
	}
	return nil
}

// writeTablePage writes a page of the table as it was when the flush began. In an upper layer, it
// keeps what writeHiding has written since.
func (c *chunk) writeTablePage(page int, was []byte) error {
	if c.upper {
		c.mu.RLock()
		defer c.mu.RUnlock()
		for block, now := 0, table(c.table.pages(page, page+1)); block < len(was)/entrySize; block++ {
			if now.entry(block) == zeroBlockSum {
				table(was).set(block, zeroBlockSum)
			}
		}
	}
	_, err := c.file.WriteAt(was, int64(tableOff+page*pageSize))
	return err
}

// flushEntry makes the creation or removal of the file durable.
func (s *Store) flushEntry(c *chunk) error {
	if !c.entryDirty || s.opts.planted.has(skipDirSync) {
		return nil
	}
	switch err := s.syncDir(c.id); {
	case outOfFiles(err):
		return err // nothing was tried, so nothing is lost
	case err != nil:
		return s.poison(c, err)
	}
	c.entryDirty = false
	s.relist(c)
	return nil
}

// syncDir syncs the directory of the chunk id. After a failure it fails for all chunks in that
// directory, because the kernel may have dropped any of their names.
func (s *Store) syncDir(id backend.ChunkID) error {
	failed := &s.dirFailed[uint8(id)]
	if p := failed.Load(); p != nil {
		return p
	}
	dir, _ := chunkName(id)
	if err := s.withFile(func() error { return s.fs.SyncDir(s.dir + "/" + dir) }); err != nil {
		err = disk.Error("sync the chunk directory "+dir, err)
		if !outOfFiles(err) {
			failed.Store(&poisonError{err: err})
		}
		return err
	}
	s.counters.dirSyncs.Add(1)
	return nil
}

// flushNow is FUA: c is durable when it returns.
func (s *Store) flushNow(c *chunk) error {
	c.sync.Lock()
	defer c.sync.Unlock()
	return s.flushChunk(c, false)
}

// cleanNow cleans c, and repeats that if c changes meanwhile. On a frozen store it only reports
// lost changes.
func (s *Store) cleanNow(c *chunk) error {
	c.sync.Lock()
	defer c.sync.Unlock()
	if s.frozen.Load() {
		return c.lostChanges()
	}
	for {
		if err := s.clean(c); !errors.Is(err, errChanged) {
			return err
		}
	}
}

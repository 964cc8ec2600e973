package chunkstore

import "errors"

// makeRoom closes files until no more than maxOpen are open, or all chunks are in use.
func (s *Store) makeRoom() {
	// First look for a chunk that needs no sync, but only so many times. Then visit all chunks
	// twice, because each may have been used before the first visit.
	const choosy = 32
	most := choosy + 2*s.opened.len()
	for tries := 0; tries < most && int64(s.opened.len()) > s.maxOpen.Load(); tries++ {
		if c := s.opened.next(); c != nil {
			how := syncFirst
			if tries < choosy {
				how = noSync
			}
			s.evict(c, how)
		}
	}
}

// eviction says what evict may do before it closes a file.
type eviction uint8

const (
	noSync    eviction = iota // no sync: close only what is durable
	syncFirst                 // sync first if needed
	noNewFile                 // sync, but open no other file
)

// evict closes the file of c, and reports whether it did. It does not if c is in use, or if c is
// poisoned, because later flushes must go on failing. It syncs the file first: the kernel may
// report a failed write only to a process that has the file open. A dirty chunk stays in memory
// without its file; a clean one is removed from memory.
func (s *Store) evict(c *chunk, how eviction) bool {
	if !c.sync.TryLock() {
		return false
	}
	defer c.sync.Unlock()
	if c.gone || c.fileEvicted() || c.poison.Load() != nil {
		return false
	}
	if how == noNewFile && c.entryDirty {
		return false
	}
	if how != noSync && !s.frozen.Load() && !s.opts.planted.has(closeUnsynced) {
		if err := s.flushWhole(c); err != nil {
			s.log.Error("cannot close a chunk", "chunk", c.id, "err", err)
			return false
		}
	}
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	if !c.durable() && !s.opts.planted.has(closeUnsynced) {
		return false
	}
	if c.state == stateDirty {
		s.evictFile(c)
	} else {
		s.forget(c)
	}
	s.counters.evictions.Add(1)
	return true
}

// durable says whether all changes of c are on the disk. The dirty mark may still be set. Caller
// holds both locks.
func (c *chunk) durable() bool {
	return c.gen == c.flushedGen && c.dirtyPages == 0 && !c.entryDirty && (c.synced || c.file == nil)
}

// fileEvicted says that c is dirty and its file was closed to make room. Caller holds sync or mu.
func (c *chunk) fileEvicted() bool { return c.state == stateDirty && c.file == nil }

// evictFile closes the file of a chunk that is dirty, but durable. Caller holds both locks.
func (s *Store) evictFile(c *chunk) {
	if c.table != nil {
		c.tableSum = c.table.sum()
		s.dropTable(c)
	}
	s.closeFile(c)
	s.opened.remove(c)
}

// reopenFile opens the file again if it was evicted. Caller holds both locks.
func (s *Store) reopenFile(c *chunk) error {
	if !c.fileEvicted() {
		return nil
	}
	s.opened.add(c)
	s.makeRoom()
	if err := s.openFile(c); err != nil {
		s.opened.remove(c)
		return err
	}
	return nil
}

// cleanTicks is how many ticks of the cleaner make up Options.CleanAfter.
const cleanTicks = 4

// cleaner removes the dirty mark of idle chunks.
func (s *Store) cleaner() {
	defer s.cleanDone.Done()
	for {
		select {
		case <-s.stopClean:
			return
		case <-s.cleanTicker.C:
			s.tick.Add(1)
			s.cleanIdle(cleanTicks)
			s.syncManifest()
		}
	}
}

// cleanIdle cleans the dirty chunks that have not changed for a number of ticks.
func (s *Store) cleanIdle(ticks uint32) {
	var batch []*chunk
	for i := range s.index.shards {
		batch = s.index.appendChunks(batch[:0], i)
		for _, c := range batch {
			select {
			case <-s.stopClean:
				return
			default:
			}
			if s.tick.Load()-c.touched.Load() >= ticks {
				s.cleanIfIdle(c)
			}
		}
		clear(batch)
	}
}

func (s *Store) cleanIfIdle(c *chunk) {
	c.sync.Lock()
	defer c.sync.Unlock()
	if c.gone || c.state != stateDirty || c.poison.Load() != nil || s.frozen.Load() {
		return
	}
	err := s.checkIdle(c)
	if err == nil {
		err = s.clean(c)
	}
	if err != nil && !errors.Is(err, errChanged) {
		s.log.Error("cannot clean an idle chunk", "chunk", c.id, "err", err)
	}
}

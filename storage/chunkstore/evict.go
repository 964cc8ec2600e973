package chunkstore

// eviction says what evict may do before it closes a file.
type eviction uint8

const (
	noSync    eviction = iota // no sync: close only what is durable
	syncFirst                 // sync first if needed
	noNewFile                 // sync, but open no other file
)

// evict closes the file of c, and reports whether it did. It skips a chunk that is in use, and a poisoned one, whose
// later flushes must keep failing. Only a synced file is closed, because the kernel may report a failed writeback only
// to a process that has the file open. A dirty chunk stays in memory without its file; a clean one is removed from
// memory.
func (cc *chunkCache) evict(c *chunk, how eviction) bool {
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
	if how != noSync && !cc.frozen.Load() && !cc.opts.planted.has(closeUnsynced) {
		if err := cc.syncer.flushWhole(c); err != nil {
			cc.log.Error("cannot close a chunk", "chunk", c.id, "err", err)
			return false
		}
	}
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	if !c.durable() && !cc.opts.planted.has(closeUnsynced) {
		return false
	}
	if c.state == stateDirty {
		cc.evictFile(c)
	} else {
		cc.forget(c)
	}
	cc.counters.evictions.Add(1)
	return true
}

// durable says whether all changes of c are on the disk. The dirty mark may still be set. Caller
// holds both locks.
func (c *chunk) durable() bool {
	return c.gen == c.flushedGen && c.intents.logged == 0 && c.dirtyPages == 0 && !c.entryDirty && (c.synced || c.file == nil)
}

// fileEvicted says that c is dirty and its file was closed to make room. Caller holds sync or mu.
func (c *chunk) fileEvicted() bool { return c.state == stateDirty && c.file == nil }

// evictFile closes the file of a chunk that is dirty, but durable. Caller holds both locks.
func (cc *chunkCache) evictFile(c *chunk) {
	if c.table != nil {
		c.tableSum = c.table.sum()
		cc.tables.dropTable(c)
	}
	cc.files.closeFile(c)
	cc.files.opened.remove(c)
}

package chunkstore

import (
	"fmt"
	"math/bits"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// syncer makes the changes of one chunk durable, in the order that crash safety needs: new blocks of a layer,
// table and data, the directory entry, and then the manifest. A failed fsync poisons the chunk. All of the
// syncer's state is in the chunks, under their locks.
type syncer struct {
	*common
	index    *index
	manifest *manifest
	files    *openFiles
	shadow   *shadow
	intents  *intentLog
}

// tableBuf has the table pages that a flush writes.
type tableBuf [maxTablePages * pageSize]byte

var tableBufs = sync.Pool{New: func() any { return new(tableBuf) }}

// changed records a change of content that only a sync can make durable. Caller holds mu exclusively.
func (s *syncer) changed(c *chunk) {
	c.intents.requireSync()
	s.noteChange(c)
}

// written records a write of the blocks from first to last. Caller holds mu exclusively.
func (s *syncer) written(c *chunk, first, last int) {
	s.intents.noteWrite(c, first, last)
	if last-first < smallRead/blockSize {
		c.misses.written.Store(readsPerWrite)
	}
	s.noteChange(c)
}

func (s *syncer) noteChange(c *chunk) {
	c.gen++
	if c.hiding.some {
		s.writeHiding(c)
	}
	c.touched.Store(s.tick.Load())
	c.queue()
}

// writeHiding writes the table entries of blocks that became zeros in an upper layer to the page cache. If the process
// dies, the next one could not distinguish such a block from an inherited one by its data, and the older data below
// would reappear. The entries of other new blocks must wait until their data is durable: see chunk.newBlocks. Caller
// holds mu exclusively.
func (s *syncer) writeHiding(c *chunk) {
	blocks := c.hiding
	c.hiding = blockRange{}
	for first := blocks.first; first <= blocks.last; first++ {
		end := first
		for end <= blocks.last && c.table.entry(end) == zeroBlockSum {
			end++
		}
		if end == first || s.opts.planted.has(lateHiding) {
			continue
		}
		if _, err := c.file.WriteAt(c.table[first*entrySize:end*entrySize], int64(tableOff+first*entrySize)); err != nil {
			c.poison.CompareAndSwap(nil, &poisonError{err: err})
		}
		first = end
	}
}

// flushNow makes the changes of c durable, as FUA requires. It takes sync itself.
func (s *syncer) flushNow(c *chunk) error {
	c.sync.Lock()
	defer c.sync.Unlock()
	return s.flushChunk(c, false)
}

// flushWhole makes all changes of c durable, including all table pages. Caller holds sync.
func (s *syncer) flushWhole(c *chunk) error {
	c.mu.rLock()
	c.duePages = c.dirtyPages
	c.mu.RUnlock()
	return s.flushChunk(c, false)
}

// flushChunk makes the changes of c durable: data, due table pages, and the directory entry. forRun
// says that c was removed from its volume's list. Caller holds sync.
func (s *syncer) flushChunk(c *chunk, forRun bool) error {
	one := [1]chunkFlush{s.beginFlush(c, forRun)}
	s.flushFiles(one[:])
	s.endFlushes(one[:])
	return one[0].err
}

// chunkFlush is the state of one chunk's flush. The chunk's sync is held from beginFlush to endFlush.
type chunkFlush struct {
	c *chunk
	// gen is the value of chunk.gen that the flush covers.
	gen uint64
	// pages has a bit for each table page to write, and buf has their content as of beginFlush.
	pages uint32
	buf   *tableBuf
	// syncs says that the file must be synced, and dataFirst that it must also be synced before the table is written.
	syncs, dataFirst bool
	// suspects are the suspect blocks at the beginning, or nil unless their list is to be shortened.
	suspects *blockSet
	intents  intentsAtSync
	err      error
}

func (s *syncer) beginFlush(c *chunk, forRun bool) chunkFlush {
	c.mu.rLock()
	defer c.mu.RUnlock()
	f := chunkFlush{c: c, gen: c.gen}
	if c.gone {
		return f // it was flushed before it was removed from memory
	}
	if forRun {
		c.queued = false
	}
	f.pages, f.intents = c.duePages, s.intents.beginSync(c)
	if s.opts.Replicated {
		f.pages |= c.dirtyPages // then lost data contradicts its checksum, instead of looking like a trim
	}
	if f.pages != 0 {
		f.buf = tableBufs.Get().(*tableBuf)
	}
	for left, i := f.pages, 0; left != 0; left, i = left&(left-1), i+1 {
		page := bits.TrailingZeros32(left)
		copy(f.buf[i*pageSize:], c.table.pages(page, page+1))
	}
	f.syncs = c.file != nil && (f.gen != c.flushedGen || f.pages != 0 || !c.synced)
	f.dataFirst = f.syncs && c.newBlocks && !s.opts.planted.has(entriesFirst)
	if f.syncs && c.suspects.due {
		f.suspects, f.dataFirst = new(c.suspects.clone()), true
		c.suspects.due = false
	}
	c.dirtyPages &^= f.pages
	c.duePages, c.newBlocks = 0, false
	if p := c.poison.Load(); p != nil {
		f.err = p
	}
	return f
}

// flushFiles makes the data and the table pages of several chunks durable. All chunks take each step together. A chunk
// that fails a step is left out of the following ones.
func (s *syncer) flushFiles(all []chunkFlush) {
	s.syncFiles(all, func(f chunkFlush) bool { return f.dataFirst })
	for i := range all {
		if f := &all[i]; f.syncs && f.err == nil && !s.opts.planted.has(skipTableWrite) {
			f.err = f.writeTablePages()
			s.flushSuspects(f)
		}
	}
	s.syncFiles(all, func(f chunkFlush) bool { return f.syncs })
}

// flushSuspects shortens the list of suspect blocks if that is due. After a failure it stays due.
func (s *syncer) flushSuspects(f *chunkFlush) {
	if f.suspects == nil {
		return
	}
	if f.err == nil {
		f.err = s.shortenSuspects(f.c, *f.suspects)
	}
	if f.err != nil {
		f.c.mu.rLock()
		f.c.suspects.due = true
		f.c.mu.RUnlock()
	}
}

// syncFiles syncs the chosen files, and poisons the chunks for which that fails.
func (s *syncer) syncFiles(all []chunkFlush, chosen func(chunkFlush) bool) {
	ended := func(f *chunkFlush, err error) {
		if err != nil {
			f.err = s.poison(f.c, disk.Error(fmt.Sprintf("sync %v", f.c.id), err))
		}
	}
	var files []disk.File
	var indexes []int
	for i, f := range all {
		switch {
		case f.err != nil || !chosen(f) || s.opts.planted.has(skipDataSync):
		case len(all) == 1:
			ended(&all[i], f.c.file.SyncData())
		default:
			files, indexes = append(files, f.c.file), append(indexes, i)
		}
	}
	if len(files) > 0 {
		for i, err := range disk.SyncTogether(files, s.opts.SyncWorkers) {
			ended(&all[indexes[i]], err)
		}
	}
}

// endFlushes completes flushes after flushFiles, and sets their outcomes. Their revocations share one write to the
// intent log.
func (s *syncer) endFlushes(all []chunkFlush) {
	for i := range all {
		all[i].err = s.endFlush(&all[i])
	}
	for i := range all {
		f := &all[i]
		if f.err != nil || f.c.gone {
			continue
		}
		if f.err = s.intents.endSync(f); f.err == nil {
			f.c.flushedGen = f.gen
		}
	}
}

// endFlush makes the directory entry durable, and then revokes the chunk's records in the intent log.
func (s *syncer) endFlush(f *chunkFlush) error {
	c := f.c
	if f.buf != nil {
		tableBufs.Put(f.buf)
	}
	if f.err != nil || c.gone {
		return f.err
	}
	if f.syncs {
		c.synced = true
		s.counters.fileSyncs.Add(1)
		// The next sync makes the seal durable. Without it the flush is still good.
		if err := s.writeSeal(c); err != nil {
			s.log.Warn("cannot write the seal of a chunk", "chunk", c.id, "err", err)
		}
	}
	if err := s.flushEntry(c); err != nil {
		return err
	}
	return s.intents.revoke(c, &f.intents)
}

// writeTablePages writes the captured table pages to the file. If that fails, they stay due for the next flush.
func (f *chunkFlush) writeTablePages() error {
	c := f.c
	length := min(pageSize, int(c.lay.tableBytes))
	for left, i := f.pages, 0; left != 0; left, i = left&(left-1), i+1 {
		if err := c.writeTablePage(bits.TrailingZeros32(left), f.buf[i*pageSize:][:length]); err != nil {
			c.mu.rLock()
			c.dirtyPages |= f.pages
			c.duePages |= f.pages
			c.newBlocks = c.newBlocks || c.upper
			c.mu.RUnlock()
			return disk.Error(fmt.Sprintf("write the table of %v", c.id), err)
		}
	}
	return nil
}

// writeTablePage writes a page of the table as it was when the flush began. In an upper layer, it
// keeps what writeHiding has written since.
func (c *chunk) writeTablePage(page int, was []byte) error {
	if c.upper {
		c.mu.rLock()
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
func (s *syncer) flushEntry(c *chunk) error {
	if !c.entryDirty || s.opts.planted.has(skipDirSync) {
		return nil
	}
	switch err := s.files.syncDir(c.id); {
	case outOfFiles(err):
		return err // nothing was tried, so nothing is lost
	case err != nil:
		return s.poison(c, err)
	}
	c.entryDirty = false
	s.relist(c)
	return nil
}

// relist adds the file of c to the manifest, if c has a file and its directory entry is durable. Caller holds sync.
func (s *syncer) relist(c *chunk) {
	if age, exists := s.index.age(c.id); exists && !c.gone && c.state != stateAbsent && !c.entryDirty {
		s.manifest.add(c.id, age)
	}
}

// writeSeal writes the seal, if the header is durable and there is no seal yet. Caller holds sync.
func (s *syncer) writeSeal(c *chunk) error {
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
func (s *syncer) syncFile(c *chunk) error {
	if s.opts.planted.has(skipDataSync) {
		return nil
	}
	if err := c.file.SyncData(); err != nil {
		return disk.Error(fmt.Sprintf("sync %v", c.id), err)
	}
	return nil
}

// poison records a failed sync, and returns the error for the flush.
func (s *syncer) poison(c *chunk, err error) error {
	p := &poisonError{err: err}
	if c.poison.CompareAndSwap(nil, p) {
		s.counters.poisoned.Add(1)
		s.shadow.disable(err)
		s.intents.syncFailed(c)
		s.log.Error("a sync failed: changes and flushes of this chunk fail from now on", "chunk", c.id, "volume", c.vol.id, "err", err)
	}
	c.mu.Lock()
	c.queue()
	c.mu.Unlock()
	return fmt.Errorf("%w: %w", backend.ErrIO, err)
}

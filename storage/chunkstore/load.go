package chunkstore

import (
	"fmt"
	"io"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// chunkCache manages the chunks in memory. It loads a chunk at its first use, returns it locked and ready to be read,
// evicts it (evict.go), and removes its file (delete.go). The index has at most one chunk for an id. A caller that
// finds chunk.gone set after it has locked a chunk must look the chunk up again.
type chunkCache struct {
	*common
	index    *index
	manifest *manifest
	volumes  *volumes
	dir      *directory
	files    *openFiles
	tables   *tableCache
	syncer   *syncer
	recovery *recovery
	shadow   *shadow

	inspector *inspector
}

func (cc *chunkCache) newChunk(ref backend.ChunkRef, vol *volume) *chunk {
	return &chunk{id: ref.ID, lay: layoutOf(ref.Size), path: cc.dir.pathOf(ref.ID), vol: vol, dirtyPos: -1,
		replicated: cc.opts.Replicated, upper: cc.opts.Layers && ref.ID>>layerShift != 0}
}

// open returns the chunk in memory, and loads it if need be. The caller locks it. If it is gone by
// then, the caller calls open again.
func (cc *chunkCache) open(ref backend.ChunkRef, vol *volume) (*chunk, error) {
	c, _ := cc.index.lookup(ref.ID)
	if c != nil {
		return c, nil
	}
	c = cc.newChunk(ref, vol)
	c.sync.Lock()
	defer c.sync.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	first := cc.index.isUnused(c.id)
	in, hasFile := cc.index.insert(c)
	if in != c {
		return in, nil
	}
	c.used.Store(true)
	cc.files.opened.add(c)
	cc.files.makeRoom()
	cc.counters.opens.Add(1)
	if !hasFile {
		return c, nil
	}
	if err := cc.load(c); err != nil {
		cc.forget(c)
		if isDamage(err) && !isLostFile(err) && !c.replicated {
			cc.suspects.setUnusable(c.id, vol.id, c.lay.size)
		}
		return nil, err
	}
	if first {
		cc.inspectLoaded(c)
	}
	return c, nil
}

// withLocks calls fn with both locks of a chunk held.
func (cc *chunkCache) withLocks(ref backend.ChunkRef, volume backend.VolumeID, fn func(*chunk) error) error {
	for {
		c, err := cc.open(ref, cc.volumes.get(volume))
		if err != nil {
			return err
		}
		c.sync.Lock()
		c.mu.Lock()
		gone := c.gone
		if !gone {
			err = fn(c)
		}
		c.mu.Unlock()
		c.sync.Unlock()
		if !gone {
			return err
		}
	}
}

// forget removes c from memory. Caller holds both locks.
func (cc *chunkCache) forget(c *chunk) {
	if c.queued {
		c.vol.removeDirty(c)
	}
	c.gone = true
	cc.tables.dropTable(c)
	cc.index.remove(c)
	cc.files.opened.remove(c)
	cc.files.closeFile(c)
}

// clearAbsent makes c a chunk without a file. Caller holds both locks.
func (cc *chunkCache) clearAbsent(c *chunk) {
	cc.tables.dropTable(c)
	c.file, c.state, c.dirtyPages, c.duePages = nil, stateAbsent, 0, 0
	c.synced, c.sealed, c.newBlocks, c.mapped, c.masked = false, false, false, false, false
	c.suspects = suspects{}
	cc.suspects.update(c)
	c.hiding, c.unchecked, c.uncopied = blockRange{}, blockSet{}, nil
	c.intents.leaving, c.intents.logged, c.intents.loggedBlocks = false, 0, nil
	c.poison.Store(nil)
}

// load reads header and table, and reconciles a chunk that a crash left dirty. If it fails, the
// caller must forget c. Caller holds both locks.
func (cc *chunkCache) load(c *chunk) error {
	if err := cc.files.openFile(c); err != nil {
		return err
	}
	var head [pageSize]byte
	if err := c.readHead(&head); err != nil {
		return err
	}
	want, _ := cc.index.age(c.id)
	if isZero(head[:sectorSize]) && want == 0 {
		return cc.discardLostCreation(c)
	}
	h, err := cc.checkHead(c, &head, want)
	if err != nil {
		return err
	}
	if err := cc.completeCreation(c, want); err != nil {
		return err
	}
	c.age, c.token = decodeAge(head[ageOff:], c.id)
	c.mapped, c.masked = h.mapped, h.masked
	if err := cc.files.maps.load(c); err != nil {
		return err
	}
	cc.index.expect(c.id, c.age)
	if !cc.frozen.Load() {
		cc.manifest.add(c.id, max(c.age, 1))
	}
	c.vol = cc.volumes.get(h.volume)
	cc.files.maps.trimmed.note(c)
	if err := cc.syncer.loadSuspects(c, &head); err != nil {
		return err
	}
	cc.tables.allocTable(c)
	if err := c.readFile(c.table, tableOff); err != nil {
		return err
	}
	c.tableSum = c.table.sum()
	c.synced = true // Open has synced the whole file system
	if h.mark == markDirty {
		c.tableLagged = head[flushesOff] == 0
		return cc.recovery.reconcile(c)
	}
	if c.tableSum != h.tableSum {
		return fmt.Errorf("%w: table of %v has sum %#x, its header says %#x", backend.ErrChecksum, c.id, c.tableSum, h.tableSum)
	}
	c.state, c.sealed = stateClean, true
	return nil
}

// checkHead decodes the header, and checks that the file belongs to c and has an age of at least want.
func (cc *chunkCache) checkHead(c *chunk, head *[pageSize]byte, want uint64) (header, error) {
	sector := (*[sectorSize]byte)(head[:])
	if isZero(sector[:]) {
		return header{}, lostFileError{fmt.Errorf("%w: file %s of %v was flushed, but is empty now%s", backend.ErrChecksum, c.path, c.id, cc.manifest.lossAdvice())}
	}
	h, err := decodeHeader(sector, headerMagic)
	if err != nil {
		return header{}, fmt.Errorf("%v: %w", c.id, err)
	}
	if h.chunk != c.id {
		return header{}, fmt.Errorf("%w: file of %v holds %v", backend.ErrChecksum, c.id, h.chunk)
	}
	if h.size != c.lay.size {
		return header{}, fmt.Errorf("%w: %v is of %d bytes, the operation says %d", backend.ErrInvalid, c.id, h.size, c.lay.size)
	}
	age, _ := decodeAge(head[ageOff:], c.id)
	if age != 0 && age < want {
		return header{}, lostFileError{fmt.Errorf("%w: file of %v is an old copy: the age of %s is %d, it was %d before%s", backend.ErrChecksum, c.id, c.path, age, want, cc.manifest.lossAdvice())}
	}
	if want == 0 || !cc.opts.Replicated {
		return h, nil
	}
	// Without its table, a dirty file would pass for an empty one.
	whole, err := c.hasLength(c.lay.sealOff + sectorSize)
	if err == nil && !whole {
		err = lostFileError{fmt.Errorf("%w: file %s of %v was flushed, but is cut short now", backend.ErrChecksum, c.path, c.id)}
	}
	return h, err
}

// completeCreation extends a file that was never flushed, and that a power cut has left too short, to the length of a
// new file. Otherwise checkHead would report it as cut short once it has been flushed.
func (cc *chunkCache) completeCreation(c *chunk, want uint64) error {
	if want != 0 || !cc.opts.Replicated || cc.frozen.Load() {
		return nil
	}
	if whole, err := c.hasLength(c.lay.sealOff + sectorSize); whole || err != nil {
		return err
	}
	if _, err := c.file.WriteAt(zeros[:sectorSize], c.lay.sealOff); err != nil {
		return disk.Error("extend "+c.id.String(), err)
	}
	return cc.syncer.syncFile(c)
}

// discardLostCreation handles a file with a blank header. If it has no seal either, it was made
// shortly before a crash and never flushed, so it is removed. If another crash undoes the removal,
// the header is still blank.
func (cc *chunkCache) discardLostCreation(c *chunk) error {
	var seal [sectorSize]byte
	if err := c.readFile(seal[:], c.lay.sealOff); err != nil {
		return err
	}
	if !isZero(seal[:]) {
		return fmt.Errorf("%w: header of %v is blank, but its seal says that it was written", backend.ErrChecksum, c.id)
	}
	if cc.frozen.Load() {
		// The file stays. The next load comes here again.
		cc.files.closeFile(c)
		cc.clearAbsent(c)
		return nil
	}
	if err := cc.unlink(c); err != nil {
		return err
	}
	cc.files.closeFile(c)
	cc.clearAbsent(c)
	cc.index.removeFile(c.id)
	cc.counters.lost.Add(1)
	cc.log.Info("removed a chunk file that was never flushed before a crash", "chunk", c.id, "volume", c.vol.id)
	return nil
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

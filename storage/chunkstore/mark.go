package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// dirtyMarks sets a chunk's dirty mark before the first change, and clears it when the chunk is idle or the store
// is closed. The mark is durable before a change, and data and table are durable before the mark is cleared. One
// goroutine, the cleaner, looks for idle chunks and syncs the manifest.
type dirtyMarks struct {
	*common
	index    *index
	manifest *manifest
	dir      *directory
	files    *openFiles
	tables   *tableCache
	syncer   *syncer
	recovery *recovery
	cache    *chunkCache
	space    *space
	shadow   *shadow

	stopClean    context.CancelFunc
	cleanStopped <-chan struct{}
	cleanDone    sync.WaitGroup
}

// errChanged says that a chunk changed while it was being cleaned, so it stays dirty.
var errChanged = errors.New("chunk changed meanwhile")

// makeDirty prepares c for changes: it creates the file of an absent chunk, and durably marks a
// clean one. Caller holds sync.
func (m *dirtyMarks) makeDirty(c *chunk) error {
	if c.gone || c.state == stateDirty {
		return nil
	}
	if p := c.poison.Load(); p != nil {
		return p
	}
	if c.state == stateAbsent {
		return m.create(c)
	}
	c.file.ExpectSize(c.lay.dataOff + c.lay.size) // the file may be of an older release
	age, token := m.nextAge(c.id), m.shadow.token.Load()
	if !m.opts.planted.has(skipDirtyMark) {
		if err := m.writeDirtyHeader(c, age, token); err != nil {
			return err
		}
		if err := m.syncer.syncFile(c); err != nil {
			return m.syncer.poison(c, err)
		}
		m.index.expect(c.id, age)
		m.manifest.add(c.id, age)
		m.counters.dirtyMarks.Add(1)
	}
	c.mu.Lock()
	c.state, c.age, c.token = stateDirty, age, token
	c.mu.Unlock()
	return nil
}

// create creates the file with the dirty mark set. It syncs nothing: until the first flush, a crash may remove the file
// with all its content. The table and the seal get their disk space now, so that a later flush cannot fail for lack of
// space.
func (m *dirtyMarks) create(c *chunk) error {
	if err := m.space.allow(c.lay.sealOff+pageSize, mayWait); err != nil {
		return err
	}
	var f disk.File
	create := func() (err error) {
		f, err = m.dir.fs.Create(c.path)
		return err
	}
	err := m.files.withFile(create)
	if errors.Is(err, fs.ErrExist) {
		// An earlier create failed, and so did the removal of its file.
		if err = m.dir.fs.Remove(c.path); err == nil {
			err = m.files.withFile(create)
		}
	}
	if err != nil {
		return disk.Error("create "+c.id.String(), err)
	}
	c.mu.Lock()
	c.file = m.files.maps.wrap(c, f)
	c.mu.Unlock()
	f.ExpectSize(c.lay.dataOff + c.lay.size)
	age, token := m.nextAge(c.id), m.shadow.token.Load()
	err = m.writeDirtyHeader(c, age, token)
	if err == nil {
		if _, werr := f.WriteAt(zeros[:c.lay.sealOff+pageSize-tableOff], tableOff); werr != nil {
			err = disk.Error("create "+c.id.String(), werr)
		}
	}
	c.entryDirty = true
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		m.undoCreate(c)
		return err
	}
	m.tables.allocTable(c)
	clear(c.table)
	c.intents.slow = true
	if !m.dir.removalsDurable(int(uint8(c.id))) {
		c.intents.requireSync() // A replay must not find an earlier file of this name.
	}
	c.tableSum = 0
	c.state, c.age, c.token = stateDirty, age, token
	m.index.expect(c.id, age)
	return nil
}

// undoCreate removes the file after create has failed. Caller holds both locks.
func (m *dirtyMarks) undoCreate(c *chunk) {
	if err := errors.Join(m.dir.fs.Remove(c.path), c.file.Close()); err != nil {
		m.log.Warn("cannot remove a chunk file whose creation failed", "chunk", c.id, "err", err)
	}
	m.cache.clearAbsent(c)
}

// clean flushes c and clears its dirty mark. If some blocks are still unchecked, the mark stays, because Close must not
// wait for their check. clean returns errChanged if c changes meanwhile. Caller holds sync.
func (m *dirtyMarks) clean(c *chunk) error {
	if err := m.syncer.flushWhole(c); err != nil {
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
	if err := m.files.reopenFile(c); err != nil {
		c.mu.Unlock()
		return err
	}
	m.shadow.release(c)
	c.state, c.masked = stateCleaning, c.mappedFile().Masked()
	if c.table != nil {
		c.tableSum = c.table.sum()
	}
	sum := c.tableSum
	c.mu.Unlock()

	err := m.syncer.writeSeal(c)
	if err == nil {
		err = m.writeCleanHeader(c, sum)
	}
	if err == nil {
		if err = m.syncer.syncFile(c); err != nil {
			err = m.syncer.poison(c, err)
		}
	}
	// Even after an error, the header on the disk may say clean. So the state must become clean in any case, which
	// makes the next change set the mark again.
	c.mu.Lock()
	c.state = stateClean
	c.mu.Unlock()
	if err == nil {
		m.counters.cleans.Add(1)
	}
	return err
}

// writeDirtyHeader writes the header with the dirty mark, and the age. Caller holds sync.
func (m *dirtyMarks) writeDirtyHeader(c *chunk, age, token uint64) error {
	var head [2 * sectorSize]byte
	header{mark: markDirty, mapped: c.mapped, masked: c.masked, chunk: c.id, volume: c.vol.id, size: c.lay.size}.encode((*[sectorSize]byte)(head[:]), headerMagic)
	encodeAge(head[ageOff:], c.id, age, token)
	return c.writeHead(head[:])
}

// writeCleanHeader writes the header without the mark. Caller holds sync.
func (m *dirtyMarks) writeCleanHeader(c *chunk, tableSum uint32) error {
	var sector [sectorSize]byte
	header{mark: markClean, mapped: c.mapped, masked: c.masked, chunk: c.id, volume: c.vol.id, size: c.lay.size, tableSum: tableSum}.encode(&sector, headerMagic)
	return c.writeHead(sector[:])
}

func (c *chunk) writeHead(b []byte) error {
	if _, err := c.file.WriteAt(b, 0); err != nil {
		return disk.Error(fmt.Sprintf("write the header of %v", c.id), err)
	}
	return nil
}

// nextAge returns the age for a chunk that gets its dirty mark now. It is at least the current time in milliseconds, so
// it also grows across deletions and restarts.
func (m *dirtyMarks) nextAge(id backend.ChunkID) uint64 {
	last, _ := m.index.age(id)
	return max(last+1, uint64(time.Now().UnixMilli()))
}

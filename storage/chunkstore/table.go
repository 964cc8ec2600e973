package chunkstore

import (
	"fmt"
	"math/bits"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// tableCache keeps the tables of all chunks within Options.TableMemory. An evicted table is in the chunk's file,
// though perhaps only in the page cache, and is read again when it is needed.
type tableCache struct {
	*common
	files  *openFiles
	shadow *shadow

	// forget removes a chunk from memory. Caller holds both locks.
	forget func(*chunk)

	// loaded has the chunks with a table in memory, and bytes is the memory of these tables.
	loaded clock
	bytes  atomic.Int64
}

// overLimit says whether the tables take more memory than they may.
func (t *tableCache) overLimit() bool { return t.bytes.Load() > t.opts.TableMemory }

// tableEvicted says that the table must be read again before c is read or changed. Caller holds mu.
func (c *chunk) tableEvicted() bool { return c.table == nil && c.state != stateAbsent }

// restore reads an evicted table again, unless c is gone.
func (t *tableCache) restore(c *chunk) error {
	c.sync.Lock()
	defer c.sync.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	return t.restoreLocked(c)
}

func (t *tableCache) restoreLocked(c *chunk) error {
	if c.gone || !c.tableEvicted() {
		return nil
	}
	if err := t.files.reopenFile(c); err != nil {
		return err
	}
	return t.readTable(c, mayWait)
}

// tryRestore is restore without waiting. It reports whether the table is in memory.
// Caller holds mu exclusively.
func (t *tableCache) tryRestore(c *chunk) bool {
	return !c.tableEvicted() || c.file != nil && t.readTable(c, noWait) == nil
}

// readTable reads the table from the file, and checks that it is the one that was evicted. Caller
// holds mu exclusively.
func (t *tableCache) readTable(c *chunk, how access) error {
	t.allocTable(c)
	var err error
	if how == noWait {
		_, err = c.file.TryReadAt(c.table, tableOff)
	} else {
		err = c.readFile(c.table, tableOff)
	}
	if sum := c.table.sum(); err == nil && sum != c.tableSum {
		err = fmt.Errorf("%w: table of %v has sum %#x, expected %#x", backend.ErrChecksum, c.id, sum, c.tableSum)
	}
	if err != nil {
		t.dropTable(c)
	}
	return err
}

// allocTable gives c memory for its table. The content is undefined. Caller holds mu exclusively.
func (t *tableCache) allocTable(c *chunk) {
	t.loaded.add(c)
	t.bytes.Add(c.lay.tableBytes)
	c.table = t.freeTableMemory()
	if int64(len(c.table)) != c.lay.tableBytes {
		c.table = make(table, c.lay.tableBytes)
	}
}

// freeTableMemory evicts tables that were not used recently, until the memory is within its limit or all remaining
// tables are in use. It returns the last evicted table, so that the caller can reuse its memory.
func (t *tableCache) freeTableMemory() (spare table) {
	for tries := 2 * t.loaded.len(); tries > 0 && t.overLimit(); tries-- {
		if other := t.loaded.next(); other != nil {
			if taken := t.evictTable(other); taken != nil {
				spare = taken
			}
		}
	}
	return spare
}

// evictTable writes the table of c to the file, and returns its memory, or nil if c is in use. The
// table of a poisoned chunk stays, because the kernel may have dropped what was written.
func (t *tableCache) evictTable(c *chunk) table {
	if !c.sync.TryLock() {
		return nil
	}
	defer c.sync.Unlock()
	if !c.mu.TryLock() {
		return nil
	}
	defer c.mu.Unlock()
	if c.table == nil || c.poison.Load() != nil || c.newBlocks || t.frozen.Load() && c.state == stateDirty {
		return nil
	}
	taken := c.table
	if t.frozen.Load() {
		t.forget(c) // the file may not have this table: reconcile may have computed it
	} else if err := t.writeTable(c); err != nil {
		t.log.Error("cannot write the table of a chunk, which stays in memory", "chunk", c.id, "err", err)
		return nil
	} else {
		t.dropTable(c)
	}
	return taken
}

// writeTable writes the dirty pages of the table to the file, without a sync, and sets tableSum.
// Caller holds both locks.
func (t *tableCache) writeTable(c *chunk) error {
	if c.dirtyPages != 0 {
		first, end := bits.TrailingZeros32(c.dirtyPages), bits.Len32(c.dirtyPages)
		if _, err := c.file.WriteAt(c.table.pages(first, end), int64(tableOff+first*pageSize)); err != nil {
			return disk.Error(fmt.Sprintf("write the table of %v", c.id), err)
		}
		c.dirtyPages, c.duePages, c.synced = 0, 0, false
	}
	t.shadow.release(c)
	if c.tableSum == 0 {
		c.tableSum = c.table.sum()
	}
	return nil
}

// dropTable removes the table from memory. Caller holds mu exclusively.
func (t *tableCache) dropTable(c *chunk) {
	if c.table == nil {
		return
	}
	t.files.maps.noteHoles(c)
	t.shadow.release(c)
	c.table = nil
	t.loaded.remove(c)
	t.bytes.Add(-c.lay.tableBytes)
}

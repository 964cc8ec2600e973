package chunkstore

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// This file handles writebacks that failed while an earlier process had the directory.

// syncLeftovers syncs the whole file system. That makes new directories durable, and also what a killed process has
// left in the page cache. Linux reports an earlier writeback error of any file to the next syncfs, once, even if its
// cause is gone. So a failed syncfs is repeated, and only a second failure is an error. failedBefore reports the first.
func (d *directory) syncLeftovers() (failedBefore bool, err error) {
	if d.opts.planted.has(skipOpenSync) {
		return false, nil
	}
	first := d.fs.SyncAll(d.path)
	if first == nil {
		return false, nil
	}
	if err := d.fs.SyncAll(d.path); err != nil {
		return true, disk.Error("sync what an earlier process may have left", err)
	}
	d.log.Error("the file system failed to write data before this start: writes that were not flushed may be lost; see the kernel's log",
		"dir", d.path, "err", first)
	return true, nil
}

// failedWriteback is the error of a writeback of the file with that header.
type failedWriteback struct {
	header
	err error
}

// unreportedFailures returns the writeback errors of these files that no fsync has reported yet.
func (d *directory) unreportedFailures(ids []backend.ChunkID) (found []failedWriteback) {
	for _, id := range ids {
		f, err := d.fs.Open(d.pathOf(id))
		if err != nil {
			continue // the first use of the chunk reports it
		}
		var sector [sectorSize]byte
		failed := f.SyncData()
		if failed != nil {
			_, _ = f.ReadAt(sector[:], 0) // decodeHeader refuses what could not be read
		}
		_ = f.Close() // nothing was written
		if h, err := decodeHeader(&sector, headerMagic); err == nil {
			h.chunk = id
			found = append(found, failedWriteback{h, failed})
		}
	}
	return found
}

// poisonFailed poisons the chunks of failed writebacks. Their writes were acknowledged, so the next flush must fail, as
// it would have in the earlier process.
func (cc *chunkCache) poisonFailed(all []failedWriteback) {
	for _, f := range all {
		// An error here is damage, which every use of the chunk reports.
		if c, err := cc.open(backend.ChunkRef{ID: f.chunk, Size: f.size}, cc.volumes.get(f.volume)); err == nil {
			_ = cc.syncer.poison(c, disk.Error(fmt.Sprintf("write %v before this start", f.chunk), f.err))
		}
	}
}

// readHead reads the first page of a chunk's file. If the file has the dirty mark, any of its cached pages, including
// the first, may be one whose writeback has failed. So readHead then drops the cached pages and reads again, and the
// chunk is reconciled with what the disk has. Without the mark, all pages were synced.
func (c *chunk) readHead(head *[pageSize]byte) error {
	if err := c.readFile(head[:], 0); err != nil {
		return err
	}
	if h, err := decodeHeader((*[sectorSize]byte)(head[:]), headerMagic); err != nil || h.mark != markDirty {
		return nil
	}
	if err := c.file.DropCache(); err != nil {
		return disk.Error("drop the cached pages of "+c.id.String(), err)
	}
	return c.readFile(head[:], 0)
}

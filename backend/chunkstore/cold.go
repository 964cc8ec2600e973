package chunkstore

import (
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend/disk"
	"github.com/opencurve/curve-nbd/backend/internal/filesys"
	"github.com/opencurve/curve-nbd/backend/internal/rare"
)

// A large read is cold if the page cache lacks most of it. Filling the cache costs more CPU time than the rest of such a
// read, and is wasted on data that is read once, as by a backup. So a cold read goes to the disk directly. A range that
// misses a second time is worth caching, and is read through the cache. If it still misses after that, it does not fit
// into memory, and only each cacheEvery-th miss tries again.
const (
	// largeRead is the size from which a read can be cold. Smaller ones need the kernel's readahead.
	largeRead  = 256 << 10
	cacheEvery = 8
)

var readDirectly = rare.Mark("read: a cold read bypasses the page cache")

// misses counts the cold reads of a chunk, for each largeRead bytes in which one can begin.
type misses struct {
	counts atomic.Pointer[[]atomic.Uint32]
}

// add counts a cold read at off of a chunk of that size, and reports whether it should fill the page cache.
func (m *misses) add(off, size int64) (cache bool) {
	if m.counts.Load() == nil {
		m.counts.CompareAndSwap(nil, new(make([]atomic.Uint32, size/largeRead+1)))
	}
	return (*m.counts.Load())[off/largeRead].Add(1)%cacheEvery == 2
}

// readRun fills p with whole blocks that have space, and verifies them. It chooses between the page cache and the
// disk. Caller holds mu, so no write comes between.
func (c *chunk) readRun(p []byte, block int, how access) error {
	off, length := int64(block)*blockSize, int64(len(p))
	switch {
	case length < rare.Size(largeRead, blockSize) || filesys.Uncached(c.file, c.lay.dataOff+off, length) <= length/2:
	case how == noWait:
		return disk.ErrWouldBlock
	case c.misses.add(off, c.lay.size):
	case filesys.ReadDirect(c.file, p, c.lay.dataOff+off) == nil && c.verify(p, block) == nil:
		readDirectly.Reached()
		return nil
	}
	// This also judges what a direct read has failed at: the cache may have the only good copy of a block.
	return c.readBlocks(p, block, how)
}

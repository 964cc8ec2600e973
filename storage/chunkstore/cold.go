package chunkstore

import (
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// A large read is cold if the page cache lacks more than half of it. Filling the cache costs more CPU time than the
// rest of such a read, and is wasted on data that is read once, as by a backup. So a cold read uses direct IO. A range
// that misses a second time is worth caching, and is read through the cache. If it still misses after that, it does not
// fit into memory, and only one in cacheEvery misses goes through the cache.
//
// A direct read never returns stale data: the chunk is locked, the kernel writes dirty pages back first, and each block
// is verified.
const (
	// largeRead is the size from which a read can be cold. Smaller ones need the kernel's readahead, or go to
	// smallReads.
	largeRead  = 256 << 10
	cacheEvery = 8
)

var readDirectly = planted.MarkRare("read: a cold read bypasses the page cache")

// misses counts the cold reads of a chunk by where they begin, with one counter for every largeRead bytes.
type misses struct {
	counts atomic.Pointer[[]atomic.Uint32]
	// distrust is above 0 while small reads have missed recently. Each Try lowers it.
	distrust atomic.Int32
	// written is above 0 while the chunk has had small writes among its recent small reads. Each of these lowers it.
	written atomic.Int32
	// smallEnd is where the last small read that missed has ended. The goroutine of smallReads owns it.
	smallEnd int64
}

// add counts a cold read at off of a chunk of that size, and reports whether it should fill the page cache.
func (m *misses) add(off, size int64) (cache bool) {
	if m.counts.Load() == nil {
		m.counts.CompareAndSwap(nil, new(make([]atomic.Uint32, size/largeRead+1)))
	}
	return (*m.counts.Load())[off/largeRead].Add(1)%cacheEvery == 2
}

// run is a sequence of allocated blocks of a chunk that starts at block, together with the buffer to read them into.
type run struct {
	c     *chunk
	p     []byte
	block int
}

func (r run) fileOff() int64 { return r.c.lay.dataOff + int64(r.block)*blockSize }

func isLarge(bytes int) bool { return int64(bytes) >= planted.SimulatedSize(largeRead, blockSize) }

// readRuns reads and verifies the runs of one request. It makes one choice between the page cache and direct IO for all
// of them. Caller holds the mu of each chunk, so no write can intervene.
func readRuns(how access, runs ...run) error {
	switch {
	case how == noWait && len(runs) == 1 && runs[0].expectsMiss():
		return disk.ErrWouldBlock
	case !areCold(runs):
	case how == noWait:
		return disk.ErrWouldBlock
	case runs[0].c.misses.add(int64(runs[0].block)*blockSize, runs[0].c.lay.size):
	case readDirect(runs):
		readDirectly.Reached()
		return nil
	}
	// A failed direct read is also repeated here, because the cache may have the only good copy of a block.
	for _, r := range runs {
		if err := r.c.readBlocks(r.p, r.block, how); err != nil {
			return err
		}
	}
	return nil
}

func areCold(runs []run) bool {
	total := 0
	for _, r := range runs {
		total += len(r.p)
	}
	if !isLarge(total) {
		return false
	}
	missing := 0
	for i, cached := 0, 0; missing <= total/2 && cached < total/2; i++ {
		r := runs[i]
		n := int(r.c.file.Uncached(r.fileOff(), int64(len(r.p))))
		missing, cached = missing+n, cached+len(r.p)-n
	}
	return missing > total/2
}

func readDirect(runs []run) (verified bool) {
	var reads disk.Reads
	for _, r := range runs {
		reads.Add(r.c.file, r.p, r.fileOff())
	}
	return reads.Finish() == nil && !slices.ContainsFunc(runs, func(r run) bool { return r.c.verify(r.p, r.block) != nil })
}

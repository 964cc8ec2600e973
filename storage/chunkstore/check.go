package chunkstore

import (
	"cmp"
	"math/bits"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// recovery makes tables match their data after a crash, when any table entry of a chunk with the dirty mark may be
// wrong. Such blocks are "unchecked". If only the process was killed, the shadow has the right entries, and only the
// blocks of the last change are unchecked. Otherwise all blocks are.
//
// After random writes nearly every chunk is dirty, and reading 16 MiB for each would stall a restarted server. So a
// block is checked only when an operation needs its entry, which a write of the whole block does not. The cleaner
// checks the remaining blocks in the background. Upper layers are checked in full when they are loaded, because their
// table also says which blocks they have.
//
// On a replica, a block that gets a new checksum is unverified: see unverified.go.
type recovery struct {
	*common
	tables *tableCache
	syncer *syncer
	shadow *shadow
}

// blockSet is a set of the blocks of a chunk. The zero value is empty.
type blockSet struct {
	words []uint64
	n     int
}

func allBlocks(n int) blockSet {
	b := blockSet{words: make([]uint64, (n+63)/64), n: n}
	for i := range b.words {
		b.words[i] = ^uint64(0)
	}
	if n%64 != 0 {
		b.words[n/64] = 1<<(n%64) - 1
	}
	return b
}

func (b *blockSet) has(block int) bool { return b.n > 0 && b.words[block/64]&(1<<(block%64)) != 0 }

// add adds a block to the set. blocks is the number of blocks of the chunk.
func (b *blockSet) add(block, blocks int) {
	if b.has(block) {
		return
	}
	if b.n == 0 {
		b.words = make([]uint64, (blocks+63)/64)
	}
	b.words[block/64] |= 1 << (block % 64)
	b.n++
}

func (b *blockSet) remove(block int) {
	if !b.has(block) {
		return
	}
	b.words[block/64] &^= 1 << (block % 64)
	b.n--
	if b.n == 0 {
		b.words = nil
	}
}

// next returns the first block of the set from block on, or limit if there is none before that.
func (b *blockSet) next(block, limit int) int {
	for b.n > 0 && block < limit {
		if word := b.words[block/64] >> (block % 64); word != 0 {
			return min(block+bits.TrailingZeros64(word), limit)
		}
		block = (block/64 + 1) * 64
	}
	return limit
}

// blocksOf returns the first and the last block of a byte range. For an empty range, both are the block at off.
func blocksOf(off, length int64) (first, last int) {
	return int(off / blockSize), int((off + max(length, 1) - 1) / blockSize)
}

// anyUnchecked says whether the range has blocks to check. Caller holds mu.
func (c *chunk) anyUnchecked(off, length int64) bool {
	return c.unchecked.touches(off, length)
}

// checkBytes is how much data is read at once to check it.
const checkBytes = 1 << 20

var checkBufs = sync.Pool{New: func() any { return new([checkBytes]byte) }}

// check makes the table entries of the unchecked blocks from first to last match their data. Caller holds mu
// exclusively; the table must be in memory and the file open.
func (r *recovery) check(c *chunk, first, last int) error {
	if c.unchecked.next(first, last+1) > last {
		return nil
	}
	buf := checkBufs.Get().(*[checkBytes]byte)
	defer checkBufs.Put(buf)
	for {
		first = c.unchecked.next(first, last+1)
		end := first
		for end <= last && end-first < checkBytes/blockSize && c.unchecked.has(end) {
			end++
		}
		if end == first {
			return nil
		}
		data := buf[:(end-first)*blockSize]
		if err := c.readSparse(data, c.lay.dataOff+int64(first)*blockSize); err != nil {
			return err
		}
		if err := r.recomputeSums(c, first, data); err != nil {
			return err
		}
	}
}

// recomputeSums sets the table entries of consecutive blocks, from first on, to the checksums of data. If an entry changes, a
// replica lists the block as suspect, and any other store reports it to Options.Recomputed, unless the shadow shows
// that it was being written.
func (r *recovery) recomputeSums(c *chunk, first int, data []byte) error {
	var sums [checkBytes / blockSize]uint32
	var changed []int
	for i := range len(data) / blockSize {
		sums[i] = c.recoveredSum(first+i, data[i*blockSize:][:blockSize])
		if sums[i] != c.table.entry(first+i) {
			changed = append(changed, first+i)
		}
	}
	switch {
	case len(changed) == 0:
	case c.replicated:
		if err := r.syncer.suspect(c, changed, c.tableLagged); err != nil {
			return err
		}
	case !r.frozen.Load(): // a frozen store would count it as a change that is lost
		c.gen++
		if r.opts.Recomputed != nil && !r.shadow.follows(c) {
			chunk, _ := splitLayerID(c.id)
			r.opts.Recomputed(c.vol.id, chunk, changed)
		}
	}
	r.counters.adopted.Add(int64(len(changed)))
	for i := range len(data) / blockSize {
		c.setEntry(first+i, sums[i])
	}
	return nil
}

// recoveredSum returns the table entry for a block that an interrupted change may have modified. On one machine, a
// block that is listed as damaged does not get the checksum of its content, so it stays damaged.
func (c *chunk) recoveredSum(block int, content []byte) uint32 {
	was := c.table.entry(block)
	sum := entryForContent(was, content, c.upper)
	if sum == was || c.replicated || !c.suspects.has(block) {
		return sum
	}
	return cmp.Or(was, lostSum)
}

// readSparse is readFile, but does not read a hole at the start of the range. Most of a snapshot layer or of a thin
// chunk is a hole, and the kernel would fill the page cache with its zeros.
func (c *chunk) readSparse(p []byte, off int64) error {
	hole := c.file.HoleAt(off, int64(len(p)))
	clear(p[:hole])
	if hole == int64(len(p)) {
		return nil
	}
	return c.readFile(p[hole:], off+hole)
}

// needsCheck says whether the block must be checked before op changes it. Caller holds mu.
func (c *chunk) needsCheck(op *backend.Op, block int) bool {
	begin := int64(block) * blockSize
	replaced := op.Kind == backend.OpWrite && op.Off <= begin && op.Off+op.Len >= begin+blockSize
	return c.unchecked.has(block) && !replaced
}

// checkForChange checks the blocks whose entries op needs. Caller holds mu exclusively.
func (r *recovery) checkForChange(c *chunk, op *backend.Op) error {
	first, last := blocksOf(op.Off, op.Len)
	for block := c.unchecked.next(first, last+1); block <= last; block = c.unchecked.next(block+1, last+1) {
		end := block
		for end <= last && c.needsCheck(op, end) {
			end++
		}
		if err := r.check(c, block, end-1); err != nil {
			return err
		}
	}
	return nil
}

// canChange says whether op needs no block to be checked. Caller holds mu.
func (c *chunk) canChange(op *backend.Op) bool {
	first, last := blocksOf(op.Off, op.Len)
	for block := c.unchecked.next(first, last+1); block <= last; block = c.unchecked.next(block+1, last+1) {
		if c.needsCheck(op, block) {
			return false
		}
	}
	return true
}

// checkForRead checks a range that is about to be read.
func (r *recovery) checkForRead(c *chunk, off, length int64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.gone || c.tableEvicted() {
		return nil // the caller looks again
	}
	first, last := blocksOf(off, length)
	return r.check(c, first, last)
}

// checkIdle checks all blocks of c that are still unchecked. It releases mu after each part, so that clients do not
// wait long. Caller holds sync.
func (r *recovery) checkIdle(c *chunk) error {
	for first := 0; first < c.lay.blocks; first += checkBytes / blockSize {
		if err := r.checkPart(c, first, min(first+checkBytes/blockSize, c.lay.blocks)-1); err != nil {
			return err
		}
	}
	return nil
}

func (r *recovery) checkPart(c *chunk, first, last int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unchecked.next(first, last+1) > last {
		return nil
	}
	if err := r.tables.restoreLocked(c); err != nil {
		return err
	}
	return r.check(c, first, last)
}

// reconcile starts the recovery of a chunk that is loaded with its dirty mark set. It checks the blocks at once if the
// shadow limits them to a few, if c is an upper layer, or if the store is frozen. Otherwise it only marks them all as
// unchecked. The data is on the disk already. If another crash loses the new table, the mark is still set, and the
// table is computed again.
func (r *recovery) reconcile(c *chunk) error {
	c.state = stateDirty
	c.touched.Store(r.tick.Load())
	var seal [sectorSize]byte
	if err := c.readFile(seal[:], c.lay.sealOff); err != nil {
		return err
	}
	c.sealed = !isZero(seal[:])
	if r.opts.planted.has(skipReconcile) {
		return nil
	}
	r.counters.reconciled.Add(1)
	recalled := r.shadow.restoreEntries(c)
	if !recalled {
		c.unchecked = allBlocks(c.lay.blocks)
	}
	if !recalled && !c.upper && !r.frozen.Load() {
		return nil // each block is checked when it is needed
	}
	if err := r.check(c, 0, c.lay.blocks-1); err != nil {
		return err
	}
	if r.frozen.Load() {
		// Nothing can be written, so the chunk counts as clean and may be removed from memory.
		c.state, c.dirtyPages, c.duePages, c.newBlocks = stateClean, 0, 0, false
		return nil
	}
	if err := r.syncNewBlocks(c); err != nil || !recalled {
		return err
	}
	if err := r.tables.writeTable(c); err != nil {
		return err
	}
	r.shadow.forget(c.id)
	return nil
}

// syncNewBlocks makes the table of an upper layer durable if recovery has found new blocks in it. Their data is durable
// already. Without its entry, such a block could be freed, and a crash would then expose the older data below it.
// Caller holds both locks.
func (r *recovery) syncNewBlocks(c *chunk) error {
	if !c.newBlocks {
		return nil
	}
	if err := r.tables.writeTable(c); err != nil {
		return err
	}
	if err := r.syncer.syncFile(c); err != nil {
		return err
	}
	c.newBlocks, c.synced = false, true
	return nil
}

// entryForContent returns the table entry that matches the content of a block. A block of zeros becomes a hole (entry 0),
// with two exceptions. Either the old entry says that it is zeros with disk space, or an upper layer had the block:
// then it was freed in that layer, and must keep hiding the layers below.
func entryForContent(entry uint32, block []byte, upper bool) uint32 {
	if isZero(block) && entry != zeroBlockSum && (entry == 0 || !upper) {
		return 0
	}
	return entryOf(block, upper)
}

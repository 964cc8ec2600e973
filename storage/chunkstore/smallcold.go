package chunkstore

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// smallRead is the largest read that smallReads takes.
	smallRead = 32 << 10
	// cacheSmallEvery says that one in so many small reads goes through the page cache in any case.
	cacheSmallEvery = 32
	// trustAfter is how many reads of a chunk ask the page cache first, after smallReads has seen a miss.
	trustAfter = 16
	// readsPerWrite is how many small reads of a chunk go through the page cache after a small write.
	readsPerWrite = 16
	// skipTries is how many reads of a chunk after a direct one go to smallReads without asking the cache twice.
	skipTries = 4
	// loneReads is after how many reads without company the read workers take them all.
	loneReads = 16
	// missBits is the size of the table of recent misses, as a power of two. It covers 64 MiB.
	missBits = 14
)

var readAsynchronously = planted.MarkRare("read: a small cold read is direct and asynchronous")

// smallReads serves small reads that the page cache lacks. Through the cache, each would block a thread and allocate
// pages, which takes more CPU time than the rest of the read. So one goroutine submits them in batches, as direct reads.
// Reads that come one at a time are quicker on a read worker, which the disk wakes without a detour.
//
// No lock is held while the disk works. Instead, the data must match the checksums that its blocks had at the
// submission. If it does not, or if anything else is unusual, a read worker repeats the read and reports any error.
type smallReads struct {
	*common
	layers *layers

	// waiting has the reads for the goroutine, and workers is the queue of the read workers.
	waiting chan *backend.Op
	workers chan<- *backend.Op
	running sync.WaitGroup
	// inFlight counts all submitted reads that are not complete, also those of the workers.
	inFlight atomic.Int32
	// lone counts the reads since two were last in flight together.
	lone atomic.Int64
	// free has the numbers of the unused slots. A slot belongs to whoever has taken its number.
	free  chan int
	slots [disk.QueueSlots]smallSlot

	// The goroutine owns the fields below. count is the number of reads that it has considered for the page cache.
	queue disk.ReadQueue
	count uint
	// missed is a hash table with a fingerprint of each block that was recently read directly.
	missed *[1 << missBits]uint16
}

// smallSlot is a read in flight. The data arrives in buf, so that only verified data reaches the operation.
type smallSlot struct {
	op    *backend.Op
	buf   []byte
	upper bool
	sums  [smallRead / blockSize]uint32
}

func (r *smallReads) start(workers chan<- *backend.Op) {
	r.waiting, r.workers = make(chan *backend.Op, disk.QueueSlots), workers
	r.free = make(chan int, len(r.slots))
	for slot := range r.slots {
		r.free <- slot
	}
	r.queue.Done = r.end
	r.running.Go(r.run)
}

// stop waits until each read is complete, or is in the workers' queue.
func (r *smallReads) stop() {
	close(r.waiting)
	r.running.Wait()
	for range r.slots {
		<-r.free
	}
	r.queue.Close()
}

// take counts a read as in flight until readDone, and reports whether it has taken the read. It never waits.
func (r *smallReads) take(op *backend.Op) bool {
	if r.inFlight.Add(1) > 1 || planted.Simulating() { // the simulation has few reads in flight
		r.lone.Store(0)
	}
	if r.lone.Add(1) > loneReads || op.Len == 0 || op.Len > smallRead || (op.Off|op.Len)%blockSize != 0 || r.amongWrites(op) {
		return false
	}
	select {
	case r.waiting <- op:
		return true
	default:
		return false
	}
}

// amongWrites reports whether the chunk of a read also gets small writes. These fill the page cache anyway, and the kernel
// reads ahead beside cached pages, which saves more than direct reads do.
func (r *smallReads) amongWrites(op *backend.Op) bool {
	c, _ := r.layers.index.lookup(op.Chunk.ID)
	return c != nil && c.misses.written.Load() > 0 && c.misses.written.Add(-1) >= 0 && !planted.Simulating()
}

// readDone completes a submitted read.
func (r *smallReads) readDone(op *backend.Op, err error) {
	r.inFlight.Add(-1)
	r.finish(op, err)
}

func (r *smallReads) run() {
	for op := range r.waiting {
		r.add(op)
		for range len(r.waiting) {
			r.add(<-r.waiting)
		}
		r.queue.Submit()
	}
}

// add adds a read to the next batch, or passes it to the workers.
func (r *smallReads) add(op *backend.Op) {
	if len(r.free) > 0 {
		slot := <-r.free
		if r.addToQueue(slot, op) {
			return
		}
		r.free <- slot
	}
	r.workers <- op
}

func (r *smallReads) addToQueue(slot int, op *backend.Op) bool {
	c := r.lockSource(op)
	if c == nil {
		return false
	}
	defer c.mu.RUnlock()
	if c.hasUnverified(op.Off, op.Len) || r.wantsCache(c, op) {
		return false
	}
	s := &r.slots[slot]
	for i := range int(op.Len / blockSize) {
		s.sums[i] = c.table.entry(int(op.Off/blockSize) + i)
		if s.sums[i] == lostSum {
			return false
		}
	}
	if int64(cap(s.buf)) < op.Len {
		s.buf = disk.AlignedBuffer(int(op.Len))
	}
	s.op, s.buf, s.upper = op, s.buf[:op.Len], c.upper
	err := r.queue.Add(slot, c.file, s.buf, c.lay.dataOff+op.Off)
	if err == nil {
		c.misses.distrust.Store(trustAfter + skipTries)
	} else if errors.Is(err, disk.ErrCached) { // Try may have started to fill the cache.
		c.misses.distrust.Store(trustAfter)
	}
	return err == nil
}

// lockSource returns the chunk or layer that has all data of a permitted read, with its mu held shared. It returns nil
// if there is none, or if it would have to wait.
func (r *smallReads) lockSource(op *backend.Op) *chunk {
	var c *chunk
	length := op.Len
	if r.layers.versionsOf(op.Volume) != nil {
		if r.layers.blank(op.Chunk.ID) {
			return nil
		}
		st := r.layers.stacks.use(op.Chunk.ID, op.Volume)
		if !st.mu.TryRLock() {
			return nil
		}
		c, length, _ = r.layers.find(r.layers.viewOf(st, op.Chunk, op.Volume), op.Off, op.Len, noWait)
		st.mu.RUnlock()
	} else {
		c, _ = r.layers.lockLayer(view{chunk: op.Chunk, volume: op.Volume}, 0, noWait)
	}
	if c == nil {
		return nil
	}
	if has, n := c.contentAt(op.Off, length); has != data || n < op.Len || r.layers.admitRead(op) != nil {
		c.mu.RUnlock()
		return nil
	}
	return c
}

// wantsCache reports whether a read should go through the page cache. A read that continues the last one of its chunk
// needs readahead, and a block that misses twice is worth caching. A working set that is too large for the table of
// misses gets into the cache by every cacheSmallEvery-th read.
func (r *smallReads) wantsCache(c *chunk, op *backend.Op) bool {
	if r.missed == nil {
		r.missed = new([1 << missBits]uint16)
	}
	hash := hashChunk(backend.ChunkID(hashChunk(c.id))<<32 | backend.ChunkID(op.Off/blockSize))
	last, fingerprint := &r.missed[hash>>(32-missBits)], uint16(hash)|1
	r.count++
	wanted := op.Off != 0 && op.Off == c.misses.smallEnd || *last == fingerprint || r.count%cacheSmallEvery == 0
	c.misses.smallEnd, *last = op.Off+op.Len, fingerprint
	return wanted
}

// end completes the read of a slot if its data is right, and otherwise passes it to the workers.
func (r *smallReads) end(slot int, ok bool) {
	s := &r.slots[slot]
	op := s.op
	s.op = nil
	var entries pieceEntries
	if ok && (slices.Equal(entries.of(s.buf, s.upper), s.sums[:len(s.buf)/blockSize]) || r.opts.planted.has(trustDirectRead)) {
		readAsynchronously.Reached()
		copy(op.Data, s.buf)
		op.Hole = false
		r.readDone(op, nil)
	} else {
		r.workers <- op
	}
	r.free <- slot
}

// expectsMiss reports whether Try should leave a run to smallReads. Even a read that does not wait would start to fill
// the page cache, so it asks the cache first, but only while the chunk has had recent misses. Caller holds mu.
func (r run) expectsMiss() bool {
	distrust := &r.c.misses.distrust
	if len(r.p) > smallRead || distrust.Load() <= 0 {
		return false
	}
	return distrust.Add(-1) >= trustAfter || r.c.file.Uncached(r.fileOff(), int64(len(r.p))) >= int64(len(r.p))
}

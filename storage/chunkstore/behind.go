package chunkstore

import (
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// behindBytes is the smallest write whose writeback starts at once. Smaller ones are left to the next flush,
	// because the page cache may combine several of them.
	behindBytes = 64 << 10
	// maxBehind bounds the queue of written ranges. Ranges that do not fit are left to the next flush.
	maxBehind = 256
	// pieceChanges is about how many changed blocks a flush submits to the disk at once. A chunk with fewer than
	// fewChanges changes is synced in one step.
	pieceChanges = 256
	fewChanges   = 16
)

// writeBehind spreads writeback over time, for a store with Options.WriteBehind. On a chunkserver the raft log shares
// the disk with the chunks, and its fsync would queue behind a large flush. So large writes start their writeback at
// once (run), and a flush writes the other changes in pieces (writeOut). Neither makes anything durable.
type writeBehind struct {
	*common
	syncer *syncer

	written chan writtenRange // nil without Options.WriteBehind
	worker  sync.WaitGroup
	// writingOut ensures that only one chunk at a time is in writeOut. Lock it before the chunk.
	writingOut fastMutex
}

func (b *writeBehind) start() {
	if b.opts.WriteBehind {
		b.written = make(chan writtenRange, maxBehind)
		b.worker.Go(b.run)
	}
}

func (b *writeBehind) stop() {
	if b.written != nil {
		close(b.written)
		b.worker.Wait()
	}
}

// writtenRange is a part of a chunk file that has been written.
type writtenRange struct {
	c           *chunk
	off, length int64
}

// noteWritten queues a large write for run.
func (b *writeBehind) noteWritten(c *chunk, op *backend.Op) {
	if b.written == nil || op.Len < behindBytes {
		return
	}
	select {
	case b.written <- writtenRange{c, c.lay.dataOff + op.Off, op.Len}:
	default:
	}
}

// run starts the writeback of the queued ranges. Without it, the flush for a raft snapshot would have hundreds of
// megabytes to write at once, and would delay all other IO on the disk.
func (b *writeBehind) run() {
	for w := range b.written {
		if !w.c.sync.TryLock() {
			continue // it is being flushed, or closed
		}
		if w.c.file != nil {
			w.c.file.StartSync(w.off, w.length)
		}
		w.c.sync.Unlock()
	}
}

// writeOut writes the changes of c to the disk piece by piece, before it is synced. A sync alone queues thousands
// of scattered blocks at once, and the raft log waits behind them. An error poisons c, so that the flush fails.
func (b *writeBehind) writeOut(c *chunk) {
	changes := c.unflushedChanges()
	if changes < fewChanges {
		return
	}
	b.writingOut.Lock()
	defer b.writingOut.Unlock()
	c.sync.Lock()
	defer c.sync.Unlock()
	piece := alignUp(c.lay.size/(1+changes/pieceChanges)+1, pieceChanges*blockSize)
	for off := int64(0); c.file != nil && off < c.lay.size; off += piece {
		if err := c.file.WriteOut(c.lay.dataOff+off, min(piece, c.lay.size-off)); err != nil {
			_ = b.syncer.poison(c, disk.Error("write out "+c.id.String(), err))
			return
		}
	}
	if b.opts.planted.has(trustWriteOut) {
		c.flushedGen += uint64(changes)
	}
}

func (c *chunk) unflushedChanges() int64 {
	c.sync.Lock()
	defer c.sync.Unlock()
	c.mu.rLock()
	defer c.mu.RUnlock()
	return int64(c.gen - c.flushedGen)
}

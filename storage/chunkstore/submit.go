package chunkstore

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/places"
)

// pendingSlots is a power of two, and large enough that two busy chunks rarely share a slot. Sharing is harmless: Try
// merely returns false more often.
const pendingSlots = 1024

// queues runs submitted reads and changes on a fixed number of goroutines. All changes of a chunk go to the same
// write worker, in order. Any read worker may serve a read. Operations may be sent only inside the store's gate.
type queues struct {
	*common
	index  *index
	syncer *syncer
	cache  *chunkCache
	writer *writer
	layers *layers
	small  *smallReads

	writers []chan change
	readers chan *backend.Op
	workers sync.WaitGroup
	// gathering limits the calls of Gather that may wait for the disk, which run on their callers' goroutines. Each
	// holds a token.
	gathering chan struct{}
	// pending counts the submitted changes in flight, by hashed chunk id. Try does not touch a
	// chunk that has one.
	pending [pendingSlots]atomic.Int32
}

// change is a submitted operation. placed is the extent of a write that is in places, if it has one.
type change struct {
	*backend.Op
	placed *places.Extent
}

func (q *queues) start() {
	q.gathering = make(chan struct{}, q.opts.ReadWorkers)
	q.readers = make(chan *backend.Op, q.opts.QueueDepth)
	q.small.start(q.readers)
	for range q.opts.ReadWorkers {
		q.workers.Go(q.readWorker)
	}
	for range q.opts.WriteWorkers {
		queue := make(chan change, q.opts.QueueDepth)
		q.writers = append(q.writers, queue)
		q.workers.Go(func() { q.writeWorker(queue) })
	}
}

// stop waits for the operations in the queues, and ends the workers.
func (q *queues) stop() {
	for _, queue := range q.writers {
		close(queue)
	}
	q.small.stop()
	close(q.readers)
	q.workers.Wait()
}

// Submit implements backend.Chunks.
func (s *Store) Submit(op *backend.Op) { s.submit(change{Op: op}) }

func (s *Store) submit(ch change) {
	op := ch.Op
	switch err := op.Check(); {
	case err != nil:
		s.finish(op, err)
	case s.refuses(op):
		s.finish(op, errReadOnly)
	case !s.gate.enter():
		s.finish(op, errClosed)
	case op.Kind == backend.OpFlush:
		s.flusher.enqueue(op)
		s.gate.leave()
	default:
		s.queues.enqueue(ch)
		s.gate.leave()
	}
}

// enqueue queues a read or a change. It waits while the queue is full.
func (q *queues) enqueue(op change) {
	if op.Kind == backend.OpRead {
		if !q.small.take(op.Op) {
			q.readers <- op.Op
		}
		return
	}
	h := hashChunk(op.Chunk.ID)
	q.pending[h%pendingSlots].Add(1)
	q.writers[h%uint32(len(q.writers))] <- op
}

// finish completes a submitted operation. The caller must not use op afterwards.
func (s *common) finish(op *backend.Op, err error) {
	s.counters.queued.Add(1)
	op.Err = err
	if op.Done != nil {
		op.Done.OpDone(op)
	}
}

func (q *queues) readWorker() {
	for op := range q.readers {
		var err error
		if q.layers.versionsOf(op.Volume) != nil {
			err = q.layers.read(op)
		} else {
			err = q.cache.read(op)
		}
		q.countDamage(err)
		q.cache.noteDamage(err)
		q.small.readDone(op, err)
	}
}

// writeWorker makes changes in the order of the queue. It collects waiting changes with FUA into a
// batch, so that one sync of a chunk serves all of them.
func (q *queues) writeWorker(queue <-chan change) {
	var due fuaBatch
	for op := range queue {
		for taken := 1; op.Op != nil; taken++ {
			q.change(op, &due)
			if taken == len(due.ops) {
				break
			}
			op = nextWaiting(queue)
		}
		q.syncDue(&due)
	}
}

// nextWaiting returns the next operation of the queue, or the zero value if none waits.
func nextWaiting(queue <-chan change) change {
	select {
	case op := <-queue:
		return op // also once the queue is closed
	default:
		return change{}
	}
}

// change makes one change. It completes the operation, or adds it to due if it has FUA.
func (q *queues) change(ch change, due *fuaBatch) {
	op := ch.Op
	var c *chunk
	var err error
	switch {
	case ch.placed != nil:
		c, err = q.writer.adopt(op, ch.placed)
	case q.layers.versionsOf(op.Volume) != nil:
		c, err = q.layers.change(op)
	default:
		c, err = q.writer.apply(op)
	}
	if !q.opts.Replicated || !isLostFile(err) { // see ConfirmLoss
		q.countDamage(err)
	}
	q.cache.noteDamage(err)
	if errors.Is(err, backend.ErrNoSpace) {
		q.counters.noSpace.Add(1)
	}
	if err == nil && c != nil && op.Flags.Has(backend.FlagFUA) {
		due.add(op, c)
		return
	}
	q.changeDone(op, err)
}

func (q *queues) changeDone(op *backend.Op, err error) {
	q.pending[hashChunk(op.Chunk.ID)%pendingSlots].Add(-1)
	q.finish(op, err)
}

// fuaBatch has changes with FUA that are made, but not durable yet.
type fuaBatch struct {
	n      int
	ops    [32]*backend.Op
	chunks [32]*chunk
}

func (b *fuaBatch) add(op *backend.Op, c *chunk) {
	b.ops[b.n], b.chunks[b.n] = op, c
	b.n++
}

// syncDue makes the changes of a batch durable and completes them.
func (q *queues) syncDue(b *fuaBatch) {
	for i, c := range b.chunks[:b.n] {
		if c == nil {
			continue // done with an earlier one of the same chunk
		}
		var err error
		if len(q.syncer.intents.flush(b.chunks[i:i+1], false)) > 0 {
			err = q.syncer.flushNow(c)
		}
		q.countDamage(err)
		for j := i; j < b.n; j++ {
			if b.chunks[j] == c {
				op := b.ops[j]
				b.ops[j], b.chunks[j] = nil, nil
				q.changeDone(op, err)
			}
		}
	}
	b.n = 0
}

// hasPending says whether a submitted change of the chunk is in flight.
func (q *queues) hasPending(id backend.ChunkID) bool {
	return q.pending[hashChunk(id)%pendingSlots].Load() != 0
}

// awaitChanges waits until all changes that began before the call have been applied.
func (q *queues) awaitChanges() {
	var done changesMade
	done.Add(len(q.writers))
	for _, queue := range q.writers {
		op := &backend.Op{Kind: backend.OpTrim, Done: &done} // of no bytes
		q.pending[hashChunk(op.Chunk.ID)%pendingSlots].Add(1)
		queue <- change{Op: op}
	}
	done.Wait()
	for i := range q.index.shards { // wait for the changes that Try is making
		for _, c := range q.index.appendChunks(nil, i) {
			awaitHolders(&c.mu)
		}
	}
}

type changesMade struct{ sync.WaitGroup }

func (c *changesMade) OpDone(*backend.Op) { c.Done() }

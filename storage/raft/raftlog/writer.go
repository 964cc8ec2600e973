package raftlog

import (
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// writer is the goroutine that writes the log. It works in rounds: it takes everything that is queued, writes it with
// as few calls as possible, syncs once, and wakes the waiting callers. Only that goroutine uses the fields, once Open
// has returned.
type writer struct {
	l *Log
	// running is false while Open uses the writer.
	running bool
	items   []item
	drops   []drop
	// roundBytes is how much Log.queued falls when the round is durable.
	roundBytes int64

	head *segment
	// end is where the next batch goes in the head segment.
	end int64
	// unused is how much of the head segment stays unused for payloads that are in places. placing says that the head
	// segment's format allows such payloads. payloadFailed says that the last payload could not be written.
	unused                 int64
	placing, payloadFailed bool
	// buf is the batch under construction: space for its header, then count records.
	buf     []byte
	count   uint32
	sectors sectorWriter
	async   asyncWriter
	// mustFollow is how many bytes of records must still go into this batch, because they belong together: see
	// item.together.
	mustFollow int64
	// last is the position of the last batch in this segment. synced is how far the log was durable
	// after the last sync.
	last, synced position
	// dirty says that the head segment has been written since the last sync.
	dirty   bool
	nextSeq uint32

	mark mark
	// marks is the mark file, markBuf the buffer for it.
	marks   markFile
	markBuf []byte
	marked  time.Time
}

// run writes until the log is closed or has failed.
func (w *writer) run() {
	defer close(w.l.stopped)
	w.running = true
	idle := time.NewTimer(w.l.opts.idle)
	idle.Stop()
	defer idle.Stop()
	for {
		select {
		case <-w.l.wake:
		case <-idle.C:
			if w.failOn(w.writeIdleMark()) {
				return
			}
			continue
		}
		for {
			// The write may block this thread, and with it the goroutines in its run queue. Let them run first: some
			// send entries to followers, and others add records to this round.
			runtime.Gosched()
			wrote, err := w.writeRound()
			if w.failOn(err) {
				return
			}
			if !wrote {
				break
			}
		}
		if w.l.ending() {
			w.failOn(w.writeIdleMark())
			_ = w.marks.file.Close()
			return
		}
		if w.failOn(w.releaseSpares()) || w.failOn(w.leaveWiped()) {
			return
		}
		if w.mark.durable != w.synced {
			idle.Reset(w.l.opts.idle)
		}
	}
}

// failOn fails the log if err is not nil, and reports whether it did.
func (w *writer) failOn(err error) bool {
	if err == nil {
		return false
	}
	_ = w.marks.file.Close()
	w.l.fail(err)
	return true
}

// ending says whether Close was called and the queue is empty.
func (l *Log) ending() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.closing && len(l.queue) == 0
}

// writeRound writes one round. It returns false if there was nothing to write.
func (w *writer) writeRound() (bool, error) {
	if !w.beginRound() {
		return false, nil
	}
	w.awaitPayloads()
	for i := range w.items {
		if err := w.put(&w.items[i]); err != nil {
			return false, err
		}
	}
	if err := w.writeBatch(0, !w.dirty); err != nil {
		return false, err
	}
	if w.l.opts.planted.has(finishEarly) {
		w.finishRound()
		return true, w.sync()
	}
	if err := w.sync(); err != nil {
		return false, err
	}
	w.finishRound()
	if time.Since(w.marked) >= markBusy {
		return true, w.writeMark()
	}
	return true, nil
}

// beginRound takes the queued records, and adds those that are moved. It returns false if there are
// none.
func (w *writer) beginRound() bool {
	l := w.l
	moves := l.fetchMoves()
	l.mu.Lock()
	defer l.mu.Unlock()
	w.items, l.queue = l.queue, w.items[:0]
	w.drops, l.drops = l.drops, w.drops[:0]
	w.roundBytes = l.queued
	w.items = l.appendMoves(w.items, moves)
	if len(w.items) == 0 {
		w.drops, l.drops = l.drops, w.drops // they belong to a record that is still to come
		return false
	}
	for i := range w.items {
		g := w.items[i].group
		g.writing = g.last
	}
	l.round++
	l.after, l.writingAfter = l.writingAfter[:0], l.after
	l.done, l.writingDone = nil, l.done
	return true
}

// put adds a record to the batch under construction.
func (w *writer) put(it *item) error {
	if it.payload.Payload != nil && !w.placing {
		if err := w.nextSegment(); err != nil {
			return err
		}
	}
	if w.mustFollow == 0 {
		w.mustFollow = max(it.size, it.together)
		if err := w.fit(w.mustFollow); err != nil {
			return err
		}
	}
	w.mustFollow -= it.size
	off := w.end + int64(len(w.buf))
	it.seg, it.off = w.head, uint32(off)
	r := record{kind: it.kind, copyset: it.group.id, num: it.num, index: it.index, appended: never}
	switch {
	case it.kind == recordSet:
		r.head, r.data = []byte(it.value.key), it.value.val
	case it.log != nil:
		r.logType, r.term, r.appended = uint8(it.log.Type), it.log.Term, nanos(it.log.AppendedAt)
		r.head, r.data = it.log.Extensions, it.log.Data
	}
	size, rest := it.size, [][]byte(nil)
	if p := it.payload.Payload; p != nil {
		r.kind, r.head, r.data, rest = recordPlaced, p.Encode(), nil, p.Rest(r.data)
		size += int64(len(r.head)) - p.Bytes()
		w.unused += it.size - size
	}
	w.grow(size)
	w.buf = r.appendTo(w.buf, w.head.salt, at(w.head.seq, off), rest...)
	w.count++
	it.group.writtenNum = it.num
	if it.kind == recordDelete {
		it.group.writtenNum, it.group.writtenDamaged = 0, false
	}
	return nil
}

// fit makes sure that n more bytes of records fit into the batch. If need be, it writes the batch,
// or begins a new segment.
func (w *writer) fit(n int64) error {
	with := int64(len(w.buf)) + n
	if w.count > 0 && (with > maxBatch || roundUp(with) > w.room()) {
		if err := w.flush(0); err != nil {
			return err
		}
	}
	if w.count == 0 && roundUp(batchHeadLen+n) > w.room() {
		return w.roll()
	}
	return nil
}

// room returns what is left of the head segment for the batch under construction.
func (w *writer) room() int64 { return w.head.size - w.end - w.unused }

// nextSegment writes the batch under construction, and begins a new segment.
func (w *writer) nextSegment() error {
	if err := w.flush(0); err != nil {
		return err
	}
	return w.roll()
}

// flush writes the batch under construction.
func (w *writer) flush(flags uint8) error { return w.writeBatch(flags, false) }

// writeBatch writes the batch under construction. If it is the sole one that the next sync has to cover, it may become
// durable at once.
func (w *writer) writeBatch(flags uint8, sole bool) (err error) {
	if w.count == 0 {
		return nil
	}
	h := batchHeader{
		flags: flags, salt: w.head.salt, pos: at(w.head.seq, w.end), prev: w.last, durable: w.synced,
		length: int64(len(w.buf)) - batchHeadLen, count: w.count,
	}
	h.encode(w.buf)
	var zeros [sectorBytes]byte
	w.buf = append(w.buf, zeros[:h.bytes()-int64(len(w.buf))]...)
	out, off := w.sectors.extend(w.buf, w.end)
	durable := false
	if sole {
		durable, err = w.async.write(w.l, w.head, out, off)
	}
	if !durable && err == nil {
		err = w.overwrite(disk.File.WriteDirect, w.head.file, w.head.path, out, off)
	}
	if err != nil {
		return err
	}
	w.dirty = !durable
	if durable {
		w.synced = at(w.head.seq, w.end+h.bytes())
	}
	w.l.meters.batches.Inc()
	w.l.meters.bytes.Add(float64(len(w.buf)))
	w.last = h.pos
	w.end += h.bytes()
	w.l.headRoom.Store(w.room())
	w.reset()
	return nil
}

// overwrite writes to space that the log has already. It may still have to wait for space, because copy-on-write file
// systems never write in place. During Open it fails instead, because nothing runs yet that could free space.
func (w *writer) overwrite(write func(disk.File, []byte, int64) (int, error), f disk.File, path string, p []byte, off int64) error {
	w.l.busy(true)
	_, err := write(f, p, off)
	w.l.busy(false)
	if err == nil {
		return nil
	}
	what := fmt.Sprintf("write %d bytes at %#x of %s", len(p), off, path)
	if err = diskError(what, err); !w.running || !errors.Is(err, backend.ErrNoSpace) {
		return err
	}
	return w.untilSpace(what, func() error {
		_, err := write(f, p, off)
		return diskError(what, err)
	})
}

// grow makes sure that the buffer has room for a record of n bytes and the padding. The buffer
// stays aligned for WriteDirect.
func (w *writer) grow(n int64) {
	need := len(w.buf) + int(n) + sectorBytes
	if need <= cap(w.buf) {
		return
	}
	w.buf = append(disk.AlignedBuffer(max(need, 2*cap(w.buf), minBuffer)), w.buf...)
}

// reset begins a new batch. It drops a buffer that a huge record has enlarged.
func (w *writer) reset() {
	if cap(w.buf) > 2*maxBatch {
		w.buf = nil
	}
	w.buf = w.buf[:0]
	w.grow(batchHeadLen)
	w.buf = append(w.buf, make([]byte, batchHeadLen)...)
	w.count = 0
}

// sync makes the head segment durable.
func (w *writer) sync() error {
	if !w.dirty {
		return nil
	}
	if !w.l.opts.planted.has(skipSync) {
		start := time.Now()
		w.l.busy(true)
		err := w.head.file.SyncData()
		w.l.busy(false)
		if err != nil {
			return diskError("sync "+w.head.path, err)
		}
		w.l.syncTook(time.Since(start))
	}
	w.dirty = false
	w.synced = at(w.head.seq, w.end)
	return nil
}

// syncTook records the time of one sync.
func (l *Log) syncTook(d time.Duration) {
	l.meters.syncs.Observe(d.Seconds())
	mean := l.meanSync.Load()
	l.meanSync.Store(mean + (int64(d)-mean)/8)
	l.syncedAt.Store(l.clock())
}

// busy records that a write or sync begins or ends, for Stalled.
func (l *Log) busy(on bool) {
	if on {
		l.busySince.Store(l.clock())
		return
	}
	l.busySince.Store(0)
}

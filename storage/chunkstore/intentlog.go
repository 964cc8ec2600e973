package chunkstore

import (
	"errors"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// IntentLog has the options of the intent log.
type IntentLog struct {
	// Path is that of its file, or "" for none.
	Path string
	// MaxBytes limits the file, up to MaxIntentBytes. With 0, the store replays a log that it finds, but writes none.
	MaxBytes int64
	// Announce must durably record whether the log is in use, and InUse is what it has last recorded. While the log is
	// in use, a program that would not replay it must not use the directory.
	Announce func(inUse bool) error
	InUse    bool
}

// intentLog makes small writes durable without syncing their chunks. Syncing many files, or one that is new or has new
// blocks in a layer, takes several round trips to the disk. Instead, a flush copies the changed blocks from the page
// cache into a record, and writes that to the ring (intent_format.go). After a power cut, Open replays the records.
//
// A replay must not undo a later change that was made durable by a sync. So each sync of a chunk ends with the
// revocation of the chunk's records, and counts only when that is durable.
//
// The ring has two halves. While one is filled, intentKeeper syncs the chunks of the other. If the ring has no room,
// flushes sync their chunks, as they do without a log.
type intentLog struct {
	*common
	// wake wakes the intentKeeper.
	wake chan struct{}

	// writing is held to write to the ring, and guards the fields from here to durable. Lock it before mu. No holder
	// waits for a chunk's lock.
	writing fastMutex
	// file is nil while there is no ring. Only the holder of intentKeeper.tending changes it.
	file   disk.File
	header ringHeader
	// sealed is the record that belongs at sealedAt. If its write fails, the next commit repeats that.
	sealed   record
	sealedAt int64
	// durable is the number of the last record that is on the disk, or that no replay needs.
	durable uint64

	// mu guards the fields below. Lock it after a chunk's mu.
	mu fastMutex
	// accepting says that records may take blocks.
	accepting bool
	// next is the record that is being filled. It belongs at head, in halves[current].
	next    record
	head    int64
	halves  [2]ringHalf
	current int
	// prepared is how much of the ring has its disk space. It grows up to size.
	prepared, size int64
	overwrites     overwrites
	// volumes are those that have had blocks in this ring.
	volumes map[backend.VolumeID]bool
	// demand counts the flushes that would have used the log, and wantedAt is common.tick at the last of them.
	demand   int
	wantedAt uint32
}

// ringHalf describes the records in one half of the ring.
type ringHalf struct {
	// first is the number of its first record.
	first uint64
	// live has the chunks with blocks in this half that are not revoked, each with the number of its last such record.
	live map[*chunk]uint64
}

// errRecordFull says that the next record must be committed before it can take more.
var errRecordFull = errors.New("the record is full")

// errNotLogged says that a chunk must be synced instead.
var errNotLogged = errors.New("the intent log cannot take the changes")

// bounds returns where a half begins and ends in the ring. Caller holds mu.
func (l *intentLog) bounds(half int) (from, to int64) {
	if half == 0 {
		return pageSize, l.size / 2
	}
	return l.size / 2, l.size
}

// revocationRoom returns the space that is kept for revocations, if one more chunk is logged. Each chunk may need two
// records: one for a sync that is under way, and one for the blocks that were logged during it. Caller holds mu.
func (l *intentLog) revocationRoom() int64 {
	return 2 * pageSize * int64(len(l.halves[0].live)+len(l.halves[1].live)+1)
}

// growthStep returns how much of the ring is prepared at once. The zeros compete with the records for the disk,
// so they stay close ahead of them. Caller holds mu.
func (l *intentLog) growthStep() int64 { return max(ringStart, l.prepared/4&^(pageSize-1)) }

// wantsGrowth reports whether more of the ring should be prepared. Caller holds mu.
func (l *intentLog) wantsGrowth() bool {
	return l.accepting && l.prepared < l.size && l.head+maxRecordBytes+l.revocationRoom()+l.growthStep()/2 > l.prepared
}

// makeRoom ensures that the next record can take more entries and blocks. It turns to the other half of the ring if
// that is needed and possible. Caller holds mu.
func (l *intentLog) makeRoom(entries int, bytes int64) error {
	if l.wantsGrowth() {
		waits.Wake(l.wake)
	}
	fits := func(half int, at int64) bool {
		_, end := l.bounds(half)
		return at+int64(len(l.next.buf))+bytes+l.revocationRoom() <= min(end, l.prepared)
	}
	other := 1 - l.current
	start, _ := l.bounds(other)
	switch {
	case len(l.next.intents)+entries > maxRecordEntries || int64(len(l.next.buf))+bytes > maxRecordBytes:
		return errRecordFull
	case fits(l.current, l.head):
		return nil
	case len(l.next.intents) > 0:
		return errRecordFull
	case len(l.halves[other].live) > 0 && !l.opts.planted.has(overwriteLiveHalf) || !fits(other, start):
		waits.Wake(l.wake)
		return errNotLogged
	}
	l.current, l.head, l.halves[other].first = other, start, l.next.number
	waits.Wake(l.wake)
	return nil
}

// appendBlocks adds the changed blocks of c to the next record, verified by their checksums. They were just written, so
// the page cache nearly always has them. Caller holds mu and c.mu.
func (l *intentLog) appendBlocks(c *chunk) error {
	if err := l.makeRoom(len(c.intents.runs), int64(c.intents.blocks)*blockSize); err != nil {
		return err
	}
	r := l.next
	for _, run := range c.intents.runs {
		end := len(r.buf)
		r.buf = r.buf[:end+int(run.bytes())]
		if c.readBlocks(r.buf[end:], int(run.first), mayWait) != nil {
			return errNotLogged
		}
		r.intents = append(r.intents, intent{file: backend.ChunkRef{ID: c.id, Size: c.lay.size}, volume: c.vol.id, blockRun: run})
	}
	l.next, l.volumes[c.vol.id] = r, true
	l.halves[l.current].live[c] = r.number
	return nil
}

// appendRevocation revokes the blocks of c in the records up to a number. It returns the number of the record to commit.
func (l *intentLog) appendRevocation(c *chunk, upTo uint64) (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if upTo <= c.intents.revoked {
		return c.intents.revokedIn, nil
	}
	if len(l.next.intents) == maxRecordEntries {
		return l.next.number, errRecordFull
	}
	revocation := intent{file: backend.ChunkRef{ID: c.id, Size: c.lay.size}, revoked: upTo}
	if l.opts.planted.has(skipRevocation) {
		revocation.file.ID = 0
	}
	l.next.intents = append(l.next.intents, revocation)
	c.intents.revoked, c.intents.revokedIn = upTo, l.next.number
	for _, half := range l.halves {
		if half.live[c] <= upTo {
			delete(half.live, c)
		}
	}
	return l.next.number, nil
}

// commit makes the records up to a number durable. Concurrent calls share a write.
func (l *intentLog) commit(number uint64) error {
	if number == 0 {
		return nil
	}
	l.writing.Lock()
	defer l.writing.Unlock()
	for l.durable < number {
		if l.sealed.number <= l.durable {
			l.seal()
		}
		if err := l.write(l.sealed.buf, l.sealedAt); err != nil {
			l.suspend()
			return err
		}
		l.durable = l.sealed.number
		l.counters.intentWrites.Add(1)
	}
	return nil
}

// suspend makes the intentKeeper retire the ring, and create no other for a while.
func (l *intentLog) suspend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.accepting, l.demand = false, -ringRetry
	waits.Wake(l.wake)
}

// seal turns the next record into the sealed one. Caller holds writing.
func (l *intentLog) seal() {
	l.mu.Lock()
	l.sealed, l.next = l.next, record{number: l.next.number + 1, intents: l.sealed.intents[:0], buf: l.sealed.buf[:pageSize]}
	l.sealed.oldest = l.halves[l.current].first
	if older := l.halves[1-l.current]; len(older.live) > 0 {
		l.sealed.oldest = older.first
	}
	l.sealedAt = l.head
	l.head += int64(len(l.sealed.buf))
	l.mu.Unlock()
	l.sealed.encode(l.header.salt)
}

// write writes pages of the ring durably. Caller holds writing.
func (l *intentLog) write(p []byte, off int64) error {
	err := l.file.WriteThrough(p, off)
	if errors.Is(err, errors.ErrUnsupported) {
		if _, err = l.file.WriteAt(p, off); err == nil {
			err = l.file.SyncData()
		}
	}
	return disk.Error("write the intent log", err)
}

// writeHeader writes the first page of the ring. Caller holds writing.
func (l *intentLog) writeHeader() error {
	page := disk.AlignedBuffer(pageSize)[:pageSize]
	l.header.encode(page)
	return l.write(page, 0)
}

// syncFailed is called when c is poisoned. If c has blocks in the ring, those may be their only copy, so the next
// process must replay them even if it has the same page cache. The log takes no more blocks, and the intentKeeper syncs
// the other chunks, so that this replay soon has nothing of theirs to undo.
func (l *intentLog) syncFailed(c *chunk) {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	logged := slices.ContainsFunc(l.halves[:], func(h ringHalf) bool { return h.live[c] != 0 })
	l.mu.Unlock()
	if !logged {
		return
	}
	l.suspend()
	l.header.failed, l.header.poisoned = true, append(l.header.poisoned, c.id)
	if err := l.writeHeader(); err != nil {
		l.log.Error("flushed writes may be lost unless the machine is restarted before the gateway", "chunk", c.id, "err", err)
	}
}

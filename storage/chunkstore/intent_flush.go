package chunkstore

import (
	"slices"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// This file connects the flushes and syncs of chunks with the intent log.

// maxLoggedBlocks is the most blocks of one chunk that a flush logs. For more, a sync costs less than writing them twice.
const maxLoggedBlocks = 64

// A logged block is written twice, so the log is quicker only for few blocks. These are the costs that it saves, each as
// the number of blocks that a disk makes durable in the same time.
const (
	// roundCost is for the further flushes of the disk's cache that a round of syncs takes.
	roundCost = 16
	// fileCost is for each file in that round, and slowCost comes on top for one whose sync takes several steps.
	fileCost = 2
	slowCost = 8
)

// chunkIntents is what the intent log knows of a chunk. To change it, hold the chunk's mu exclusively, or shared
// together with intentLog.mu. revoked and revokedIn need only intentLog.mu.
type chunkIntents struct {
	// runs has all written blocks that are neither logged nor synced, unless mustSync is above 0. blocks is their number.
	runs   []blockRun
	blocks int
	// slow says that a sync of these blocks takes several steps.
	slow bool
	// mustSync counts the changes since the last sync that a record cannot express, such as trims.
	mustSync uint64
	// leaving says that the file is about to be removed.
	leaving bool
	// logged is the number of the last record with blocks of the chunk, or 0 if its revocation is durable.
	logged uint64
	// loggedBlocks has the blocks of those records.
	loggedBlocks map[int]loggedBlock
	// revoked is the number up to which records are revoked, and revokedIn that of the record which says so.
	revoked, revokedIn uint64
}

// requireSync makes the next flush sync the chunk.
func (n *chunkIntents) requireSync() {
	n.forgetRuns()
	n.mustSync++
}

func (n *chunkIntents) forgetRuns() { n.runs, n.blocks, n.slow = n.runs[:0], 0, false }

// noteWrite records that the blocks from first to last were written. Caller holds c.mu exclusively.
func (l *intentLog) noteWrite(c *chunk, first, last int) {
	n, run := &c.intents, blockRun{uint16(first), uint16(last - first + 1)}
	switch {
	case l.opts.Intents.MaxBytes == 0 || c.suspects.due || n.blocks+last-first >= maxLoggedBlocks:
		n.requireSync()
	case !slices.Contains(n.runs, run):
		n.runs, n.blocks = append(n.runs, run), n.blocks+int(run.count)
		n.slow = n.slow || c.newBlocks
	}
}

// flush makes the changes of chunks durable through the log, if syncing them would take several steps. It moves the
// chunks that still need a sync to the front, and returns them. forRun says that the chunks were removed from their
// volume's list.
func (l *intentLog) flush(chunks []*chunk, forRun bool) (left []*chunk) {
	if l.opts.Intents.MaxBytes == 0 || !l.pays(chunks) {
		return chunks
	}
	left = chunks[:0]
	var last uint64
	for i, c := range chunks {
		number, err := l.logChunk(c, forRun)
		for err == errRecordFull && l.commit(number) == nil {
			number, err = l.logChunk(c, forRun)
		}
		if err == nil {
			last = max(last, number)
		} else {
			chunks[i] = chunks[len(left)]
			left = append(left, c)
		}
	}
	if l.commit(last) != nil {
		return chunks
	}
	return left
}

// pays reports whether the log is ready, and is quicker than syncing the chunks.
func (l *intentLog) pays(chunks []*chunk) bool {
	steps, blocks, saved := 0, 0, roundCost
	for _, c := range chunks {
		c.mu.rLock()
		l.mu.Lock()
		if n := &c.intents; n.mustSync == 0 {
			steps, blocks, saved = steps+1, blocks+n.blocks, saved+fileCost
			if n.slow {
				saved += slowCost
			}
			if n.slow || n.logged != 0 {
				steps++
			}
		}
		l.mu.Unlock()
		c.mu.RUnlock()
	}
	if steps < 2 || blocks > min(saved, maxRecordBlocks) {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.demand, l.wantedAt = l.demand+1, l.tick.Load()
	if l.demand == ringDemand {
		waits.Wake(l.wake)
	}
	return l.accepting
}

// logChunk adds the changes of c to the next record. It returns the number of the record to commit, also with
// errRecordFull.
func (l *intentLog) logChunk(c *chunk, forRun bool) (uint64, error) {
	c.mu.rLock()
	defer c.mu.RUnlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	n := &c.intents
	if !l.accepting || n.mustSync > 0 || n.leaving || c.table == nil || c.poison.Load() != nil || l.frozen.Load() {
		return 0, errNotLogged
	}
	if n.blocks > 0 {
		if err := l.appendBlocks(c); err != nil {
			return l.next.number, err
		}
		n.logged = l.next.number
		for _, run := range n.runs {
			n.addLogged(run, n.logged)
		}
		n.forgetRuns()
	}
	if forRun {
		c.queued = false
	}
	return n.logged, nil
}

// intentsAtSync is the part of a chunk's flush that concerns the intent log.
type intentsAtSync struct {
	// logged and mustSync are those of chunkIntents when the sync began.
	logged, mustSync uint64
	// revokedIn is the number of the record that revokes the chunk's blocks, or 0.
	revokedIn uint64
}

// beginSync returns what a sync of c covers that begins now. Caller holds c.mu.
func (l *intentLog) beginSync(c *chunk) intentsAtSync {
	l.mu.Lock()
	defer l.mu.Unlock()
	return intentsAtSync{logged: c.intents.logged, mustSync: c.intents.mustSync}
}

// revoke appends the revocation of the records that a sync has made needless.
func (l *intentLog) revoke(c *chunk, at *intentsAtSync) error {
	for at.logged != 0 {
		var err error
		if at.revokedIn, err = l.appendRevocation(c, at.logged); err == nil {
			break
		}
		if err := l.commit(at.revokedIn); err != nil {
			return err
		}
	}
	return nil
}

// endSync waits until the revocation is durable, and records the sync. Caller holds sync.
func (l *intentLog) endSync(f *chunkFlush) error {
	if err := l.commit(f.intents.revokedIn); err != nil {
		return err
	}
	f.c.mu.rLock()
	defer f.c.mu.RUnlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	n := &f.c.intents
	n.mustSync -= f.intents.mustSync
	l.overwrites.forgetRevoked(n, f.intents.logged)
	if n.logged == f.intents.logged {
		n.logged = 0
	}
	if f.c.gen == f.gen {
		n.forgetRuns()
	}
	return nil
}

// leaveLog revokes all records of a chunk whose file is about to be removed, or else a replay would create the file
// again. It syncs the chunk first, because a crash may undo the removal. Caller holds sync, but not mu.
func (s *syncer) leaveLog(c *chunk) error {
	c.mu.Lock()
	c.intents.leaving = true
	at := intentsAtSync{logged: c.intents.logged}
	c.mu.Unlock()
	if at.logged == 0 || s.opts.planted.has(removeLogged) {
		return nil
	}
	_ = s.flushChunk(c, false) // a chunk that cannot be synced must still be removable
	if err := s.intents.revoke(c, &at); err != nil {
		return err
	}
	return s.intents.commit(at.revokedIn)
}

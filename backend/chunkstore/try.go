package chunkstore

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// Try implements backend.Chunks. It serves what needs no disk: reads of cached blocks and of holes,
// writes to a chunk that is dirty already, and flushes if there is nothing to flush.
func (s *Store) Try(op *backend.Op) bool {
	if err := op.Check(); err != nil {
		return s.finishTry(op, err)
	}
	if s.closed.Load() {
		return s.finishTry(op, errClosed)
	}
	if s.refuses(op) {
		return s.finishTry(op, errReadOnly)
	}
	switch op.Kind {
	case backend.OpRead:
		return s.tryRead(op)
	case backend.OpWrite:
		return s.tryWrite(op)
	case backend.OpFlush:
		return s.tryFlush(op)
	}
	return false
}

func (s *Store) finishTry(op *backend.Op, err error) bool {
	s.counters.inline.Add(1)
	op.Err = err
	return true
}

// hasPending says whether a submitted change of the chunk is in flight.
func (s *Store) hasPending(id backend.ChunkID) bool {
	return s.pending[hashChunk(id)%pendingSlots].Load() != 0
}

func (s *Store) tryRead(op *backend.Op) bool {
	if s.hasPending(op.Chunk.ID) {
		return false
	}
	if s.versionsOf(op.Volume) != nil {
		return s.tryReadLayers(op)
	}
	op.Hole = false
	c, hasFile := s.index.lookup(op.Chunk.ID)
	if c == nil && hasFile {
		return false
	}
	if c == nil {
		err := s.volumes.get(op.Volume).admit(op.Epoch)
		if err == nil {
			clear(op.Data)
			op.Hole = true
		}
		return s.finishTry(op, err)
	}
	c.touch()
	if !s.tryLockForRead(c) {
		return false
	}
	defer c.mu.RUnlock()
	if err := c.checkOwner(op.Chunk, op.Volume); err != nil {
		return s.finishTry(op, err)
	}
	if err := c.vol.admit(op.Epoch); err != nil {
		return s.finishTry(op, err)
	}
	if c.anyUnchecked(op.Off, op.Len) {
		return false
	}
	hole, err := c.read(op.Data, op.Off, noWait)
	if err == disk.ErrWouldBlock {
		return false
	}
	op.Hole = hole
	s.countDamage(err)
	return s.finishTry(op, err)
}

// tryLockForRead locks mu shared if c can be read at once.
func (s *Store) tryLockForRead(c *chunk) bool {
	if !c.mu.TryRLock() {
		return false
	}
	if !c.gone && !c.tableEvicted() {
		return true
	}
	c.mu.RUnlock()
	if !c.mu.TryLock() {
		return false
	}
	awake := !c.gone && s.tryRestoreTable(c)
	c.mu.Unlock()
	if !awake || !c.mu.TryRLock() {
		return false
	}
	if c.gone || c.tableEvicted() {
		c.mu.RUnlock()
		return false
	}
	return true
}

func (s *Store) tryWrite(op *backend.Op) bool {
	if op.Flags.Has(backend.FlagFUA) || op.Len == 0 || s.hasPending(op.Chunk.ID) {
		return false
	}
	if s.versionsOf(op.Volume) != nil {
		return s.tryWriteLayers(op)
	}
	c, _ := s.index.lookup(op.Chunk.ID)
	return c != nil && s.tryWriteTo(c, op, nil)
}

// tryWriteTo writes to c, a layer of a stack. Without versions there is none.
func (s *Store) tryWriteTo(c *chunk, op *backend.Op, st *stack) bool {
	c.touch()
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	if c.gone || c.state != stateDirty || !s.tryRestoreTable(c) {
		return false
	}
	if st == nil && s.versionsOf(op.Volume) != nil {
		return false // the first snapshot came between
	}
	// A change that was submitted meanwhile may have looked at c already.
	if st != nil && len(st.layers) > 1 && (c.inheritsPart(op) || s.hasPending(op.Chunk.ID)) {
		return false
	}
	if err := s.checkChange(c, op); err != nil {
		return s.finishTry(op, err)
	}
	if !c.canChange(op) {
		return false
	}
	if st != nil {
		st.unlearn(op)
	}
	err := s.write(c, op.Data, op.Off, noWait)
	if err == disk.ErrWouldBlock {
		return false
	}
	s.countDamage(err)
	return s.finishTry(op, err)
}

func (s *Store) tryFlush(op *backend.Op) bool {
	vol := s.volumes.get(op.Volume)
	if err := vol.admit(op.Epoch); err != nil {
		return s.finishTry(op, err)
	}
	if !vol.idle() {
		return false
	}
	return s.finishTry(op, nil)
}

func isDamage(err error) bool { return errors.Is(err, backend.ErrChecksum) }

// countDamage counts damage that a read has found. It logs the 1st, 2nd, 4th, 8th and so on,
// because a client that retries must not fill the log.
func (s *Store) countDamage(err error) {
	if err == nil || !isDamage(err) {
		return
	}
	if n := s.counters.checksum.Add(1); n&(n-1) == 0 {
		s.log.Error("chunk is damaged", "err", err, "count", n)
	}
}

package chunkstore

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Try implements backend.Chunks. It serves what needs no disk: reads of cached blocks and of holes,
// writes to a chunk that is dirty already, and flushes if there is nothing to flush.
func (s *Store) Try(op *backend.Op) bool {
	if err := op.Check(); err != nil {
		return s.finishTry(op, err)
	}
	if s.gate.closed.Load() {
		return s.finishTry(op, errClosed)
	}
	if s.refuses(op) {
		return s.finishTry(op, errReadOnly)
	}
	switch op.Kind {
	case backend.OpRead:
		return s.inline.tryRead(op)
	case backend.OpWrite:
		return s.inline.tryWrite(op)
	case backend.OpFlush:
		return s.inline.tryFlush(op)
	}
	return false
}

// inline serves operations on the caller's goroutine. It never waits for the disk, or for a lock that is held
// during disk IO. If a method returns false, it has changed nothing.
type inline struct {
	*common
	index   *index
	volumes *volumes
	tables  *tableCache
	cache   *chunkCache
	writer  *writer
	layers  *layers
	queues  *queues
}

func (s *common) finishTry(op *backend.Op, err error) bool {
	s.counters.inline.Add(1)
	op.Err = err
	return true
}

func (t *inline) tryRead(op *backend.Op) bool {
	if t.queues.hasPending(op.Chunk.ID) {
		return false
	}
	if t.layers.versionsOf(op.Volume) != nil {
		return t.tryReadLayers(op)
	}
	op.Hole = false
	c, hasFile := t.index.lookup(op.Chunk.ID)
	if c == nil && hasFile {
		return false
	}
	if c == nil {
		err := t.volumes.get(op.Volume).admit(op.Epoch)
		if err == nil {
			clear(op.Data)
			op.Hole = true
		}
		return t.finishTry(op, err)
	}
	c.touch()
	if !t.cache.tryLockForRead(c) {
		return false
	}
	defer c.mu.RUnlock()
	if err := c.checkOwner(op.Chunk, op.Volume); err != nil {
		return t.finishTry(op, err)
	}
	if err := c.vol.admit(op.Epoch); err != nil {
		return t.finishTry(op, err)
	}
	if c.anyUnchecked(op.Off, op.Len) {
		return false
	}
	hole, err := c.read(op.Data, op.Off, noWait)
	if err == disk.ErrWouldBlock {
		return false
	}
	op.Hole = hole
	t.countDamage(err)
	return t.finishTry(op, err)
}

func (t *inline) tryWrite(op *backend.Op) bool {
	if op.Flags.Has(backend.FlagFUA) || op.Len == 0 || t.queues.hasPending(op.Chunk.ID) {
		return false
	}
	if t.layers.versionsOf(op.Volume) != nil {
		return t.tryWriteLayers(op)
	}
	c, _ := t.index.lookup(op.Chunk.ID)
	return c != nil && t.tryWriteTo(c, op, nil)
}

// tryWriteTo writes to c if that needs no waiting. st is the stack of which c is a layer, or nil for a volume without
// versions.
func (t *inline) tryWriteTo(c *chunk, op *backend.Op, st *stack) bool {
	c.touch()
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	if c.gone || c.state != stateDirty || !t.tables.tryRestore(c) {
		return false
	}
	if st == nil && t.layers.versionsOf(op.Volume) != nil {
		return false // the volume's first snapshot was taken meanwhile
	}
	// A change that was submitted meanwhile may have looked at c already.
	if st != nil && len(st.layers) > 1 && (c.inheritsPart(op) || t.queues.hasPending(op.Chunk.ID)) {
		return false
	}
	if err := t.writer.checkChange(c, op); err != nil {
		return t.finishTry(op, err)
	}
	if !c.canChange(op) {
		return false
	}
	if st != nil {
		st.unlearn(op)
	}
	err := t.writer.write(c, op.Data, op.Off, noWait)
	if err == disk.ErrWouldBlock {
		return false
	}
	t.countDamage(err)
	return t.finishTry(op, err)
}

// tryReadLayers is layers.read for Try.
func (t *inline) tryReadLayers(op *backend.Op) bool {
	op.Hole = false
	if err := t.layers.admitRead(op); err != nil {
		return t.finishTry(op, err)
	}
	if t.layers.readBlank(op) {
		return t.finishTry(op, nil)
	}
	st := t.layers.stacks.use(op.Chunk.ID, op.Volume)
	if !st.mu.TryRLock() {
		return false
	}
	defer st.mu.RUnlock()
	hole, err := t.layers.readView(t.layers.viewOf(st, op.Chunk, op.Volume), op.Data, op.Off, noWait)
	if errors.Is(err, disk.ErrWouldBlock) {
		return false
	}
	op.Hole = hole
	t.countDamage(err)
	return t.finishTry(op, err)
}

// tryWriteLayers writes to the newest layer if that needs nothing from the layers below.
func (t *inline) tryWriteLayers(op *backend.Op) bool {
	volume, snapshot := op.Volume.Split()
	if snapshot != 0 {
		return t.finishTry(op, errSnapshot)
	}
	st := t.layers.stacks.use(op.Chunk.ID, op.Volume)
	if !st.mu.TryRLock() {
		return false
	}
	defer st.mu.RUnlock()
	if t.layers.versionsOf(volume).isImmutable(st.top()) {
		return false
	}
	if sink, some := t.layers.sinkOf(st, op); some {
		top, err := t.layers.lockLayer(t.layers.viewOf(st, op.Chunk, volume), st.top(), noWait)
		if top == nil || err != nil {
			return false
		}
		if !top.anyData(op.Off, op.Len) {
			defer top.mu.RUnlock() // so that the newest layer cannot get these blocks meanwhile
			c, _ := t.index.lookup(layerID(op.Chunk.ID, sink))
			return c != nil && c.poison.Load() == nil && t.tryWriteTo(c, op, st)
		}
		top.mu.RUnlock()
	}
	c, _ := t.index.lookup(layerID(op.Chunk.ID, st.top()))
	return c != nil && t.tryWriteTo(c, op, st)
}

func (t *inline) tryFlush(op *backend.Op) bool {
	vol := t.volumes.get(op.Volume)
	if err := vol.admit(op.Epoch); err != nil {
		return t.finishTry(op, err)
	}
	if !vol.idle() {
		return false
	}
	return t.finishTry(op, nil)
}

func isDamage(err error) bool { return errors.Is(err, backend.ErrChecksum) }

// countDamage counts damage that a read has found. It logs the 1st, 2nd, 4th, 8th and so on,
// because a client that retries must not fill the log.
func (s *common) countDamage(err error) {
	if err == nil || !isDamage(err) {
		return
	}
	if n := s.counters.checksum.Add(1); n&(n-1) == 0 {
		s.log.Error("chunk is damaged", "err", err, "count", n)
	}
}

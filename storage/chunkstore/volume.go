package chunkstore

import (
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// volume is the state of a volume while the store is open.
type volume struct {
	id    backend.VolumeID
	fence backend.Fence

	// mu guards the fields below. Never held across IO.
	mu sync.Mutex
	// dirty has the chunks with changes that no flush run has taken.
	dirty []*chunk
	// flushing says that a flush worker is serving this volume, or that the volume is queued for one.
	flushing bool
	// waiting has the flushes for the next run.
	waiting []*backend.Op

	// These belong to the present run. Its flush worker uses them, and so do its sync workers
	// between run.Add and run.Done.
	run      sync.WaitGroup
	runList  []*chunk
	runOps   []*backend.Op
	runError atomic.Pointer[error]
}

// admit raises the volume's epoch, or refuses an operation of an older one.
func (v *volume) admit(epoch backend.Epoch) error { return v.fence.Admit(v.id, epoch) }

// addDirty adds c to the dirty chunks. Caller holds c.mu and has set c.queued.
func (v *volume) addDirty(c *chunk) {
	v.mu.Lock()
	if c.dirtyPos < 0 {
		c.dirtyPos = len(v.dirty)
		v.dirty = append(v.dirty, c)
	}
	v.mu.Unlock()
}

// removeDirty removes c from the dirty chunks.
func (v *volume) removeDirty(c *chunk) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if c.dirtyPos < 0 {
		return
	}
	last := len(v.dirty) - 1
	moved := v.dirty[last]
	v.dirty[c.dirtyPos] = moved
	moved.dirtyPos = c.dirtyPos
	v.dirty[last] = nil
	v.dirty = v.dirty[:last]
	c.dirtyPos = -1
}

// idle says whether there is nothing to flush.
func (v *volume) idle() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return len(v.dirty) == 0 && !v.flushing
}

// beginRun moves the waiting flushes and the dirty chunks to a new run. If no flush waits, it ends
// the worker's turn and returns false. Changes that are acknowledged from now on belong to the next
// run.
func (v *volume) beginRun() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.waiting) == 0 {
		v.flushing = false
		return false
	}
	v.waiting, v.runOps = v.runOps[:0], v.waiting
	v.dirty, v.runList = v.runList[:0], v.dirty
	for _, c := range v.runList {
		c.dirtyPos = -1
	}
	v.runError.Store(nil)
	return true
}

// volumes has all volumes that were used since the store was opened.
type volumes struct {
	// mu guards byID.
	mu   sync.RWMutex
	byID map[backend.VolumeID]*volume
}

func (vs *volumes) get(id backend.VolumeID) *volume {
	vs.mu.RLock()
	v := vs.byID[id]
	vs.mu.RUnlock()
	if v != nil {
		return v
	}
	vs.mu.Lock()
	defer vs.mu.Unlock()
	v = vs.byID[id]
	if v == nil {
		v = &volume{id: id}
		vs.byID[id] = v
	}
	return v
}

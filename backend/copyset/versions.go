package copyset

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// versions is what the log says about the snapshots of a volume.
type versions struct {
	// newest is the highest version that a step has named. No snapshot gets it, or a lower one, again.
	newest uint32
	// prepared: newest is announced, and the volume has not changed since.
	prepared bool
	// snapshots are in ascending order, and replaced as a whole. serial counts how often, and changes of links.
	snapshots []uint32
	serial    uint64
}

func (v versions) has(snapshot uint32) bool {
	_, has := slices.BinarySearch(v.snapshots, snapshot)
	return has
}

// withCloneBase adds the snapshot that a clone begins with. A copyset hears of it with the clone's first
// change there, so that making a clone, or a segment of it, needs no step.
func (v versions) withCloneBase() versions {
	v.snapshots = append([]uint32{backend.CloneBase}, v.snapshots...)
	v.newest = max(v.newest, backend.CloneBase)
	v.serial++
	return v
}

// spanOf returns the span that a version is in.
func (v versions) spanOf(version uint32) span {
	in := span{upTo: present}
	i, _ := slices.BinarySearch(v.snapshots, version)
	if i > 0 {
		in.from = v.snapshots[i-1] + 1
	}
	if i < len(v.snapshots) {
		in.upTo = v.snapshots[i]
	}
	return in
}

// maxLiving leaves room for snapshots that are removed, which the copyset has not heard yet.
const maxLiving = 4 * backend.MaxSnapshots

// after returns the versions after a step.
func (v versions) after(s backend.SnapshotStep) (versions, error) {
	prepared := v.prepared && v.newest == s.Version
	switch {
	case s.Kind == backend.StepKeep:
		v.snapshots = slices.DeleteFunc(slices.Clone(v.snapshots), func(version uint32) bool {
			return version <= s.Version && !slices.Contains(s.Keep, version)
		})
		v.serial++
		if s.Version >= v.newest {
			v.newest, v.prepared = s.Version, false
		}
	case s.Kind == backend.StepPrepare && prepared, s.Kind == backend.StepCut && v.has(s.Version):
		// A repetition.
	case s.Kind == backend.StepPrepare && s.Version > v.newest:
		v.newest, v.prepared = s.Version, true
	case s.Kind == backend.StepCut && prepared && len(v.snapshots) < maxLiving-1: // one is for withCloneBase
		v.snapshots, v.prepared = append(slices.Clip(v.snapshots), s.Version), false
		v.serial++
	default:
		return v, fmt.Errorf("%w: %v has changed while its snapshot was made", backend.ErrConflict, s.Volume)
	}
	return v, nil
}

// layerTable has the versions of the volumes that have, or had, snapshots, and the layers of their
// chunks. It depends on nothing but the log. Only the state machine changes it.
type layerTable struct {
	// used spares copysets without snapshots the lock.
	used atomic.Bool
	// mu guards volumes and stacks.
	mu      sync.RWMutex
	volumes map[backend.VolumeID]versions
	stacks  map[backend.ChunkID]stack
	// pending has the stacks that the present wave changes. Reads see them when the store has the data.
	pending map[backend.ChunkID]stack
}

func newLayerTable() *layerTable {
	return &layerTable{volumes: map[backend.VolumeID]versions{}, stacks: map[backend.ChunkID]stack{}, pending: map[backend.ChunkID]stack{}}
}

func (t *layerTable) versionsOf(id backend.VolumeID) (v versions, some bool) {
	if t.used.Load() {
		t.mu.RLock()
		v, some = t.volumes[id]
		t.mu.RUnlock()
	}
	return v, some
}

func (t *layerTable) setVersions(id backend.VolumeID, v versions) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.volumes[id] = v
	t.used.Store(true)
}

// forget forgets the snapshots of a deleted volume. Its layers go with its chunks.
func (t *layerTable) forget(id backend.VolumeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.volumes, id)
}

// shown returns the stack of a chunk for reads.
func (t *layerTable) shown(id backend.ChunkID) (s stack) {
	if t.used.Load() {
		t.mu.RLock()
		s = t.stacks[id]
		t.mu.RUnlock()
	}
	return s
}

// get returns the stack of a chunk for the state machine.
func (t *layerTable) get(id backend.ChunkID) stack {
	if s, changed := t.pending[id]; changed {
		return s
	}
	return t.shown(id)
}

// publish shows the pending stacks.
func (t *layerTable) publish() {
	if len(t.pending) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, s := range t.pending {
		if t.stacks[id] = s; len(s) == 0 {
			delete(t.stacks, id)
		}
	}
	clear(t.pending)
}

// chunkIDs lists the chunks that have layers, in order.
func (t *layerTable) chunkIDs() []backend.ChunkID {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Sorted(maps.Keys(t.stacks))
}

// empty is for the state machine.
func (t *layerTable) empty() bool { return t == nil || len(t.volumes)+len(t.stacks) == 0 }

// hasLinks is for the state machine.
func (t *layerTable) hasLinks() bool {
	for _, s := range t.stacks {
		if s.hasLinks() {
			return true
		}
	}
	return false
}

func (t *layerTable) replace(other *layerTable) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.volumes, t.stacks = other.volumes, other.stacks
	t.used.Store(!t.empty())
}

package state

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// Versions is what the log says about the snapshots of a volume.
type Versions struct {
	// Newest is the highest version that a step has named. No snapshot gets it, or a lower one, again.
	Newest uint32
	// Prepared says that a snapshot of version Newest is announced, and that the volume has not changed since.
	Prepared bool
	// snapshots has the versions of the existing snapshots, in ascending order. The slice is never changed, only
	// replaced.
	snapshots []uint32
	// Serial grows whenever snapshots or the links of a stack change. A move that was read under an older serial is
	// refused.
	Serial uint64
}

func (v Versions) Has(snapshot uint32) bool {
	_, has := slices.BinarySearch(v.snapshots, snapshot)
	return has
}

// withCloneBase adds the snapshot that a clone begins with. A copyset hears of it with the clone's first
// change there, so that making a clone, or a segment of it, needs no step.
func (v Versions) withCloneBase() Versions {
	v.snapshots = append([]uint32{backend.CloneBase}, v.snapshots...)
	v.Newest = max(v.Newest, backend.CloneBase)
	v.Serial++
	return v
}

// spanOf returns the span that a version is in.
func (v Versions) spanOf(version uint32) span {
	in := span{upTo: Present}
	i, _ := slices.BinarySearch(v.snapshots, version)
	if i > 0 {
		in.from = v.snapshots[i-1] + 1
	}
	if i < len(v.snapshots) {
		in.upTo = v.snapshots[i]
	}
	return in
}

// maxLiveSnapshots bounds a volume's snapshots here. It leaves room for removed snapshots of which the copyset has not heard
// yet.
const maxLiveSnapshots = 4 * backend.MaxSnapshots

// after returns the versions after a step.
func (v Versions) after(s backend.SnapshotStep) (Versions, error) {
	prepared := v.Prepared && v.Newest == s.Version
	switch {
	case s.Kind == backend.StepKeep:
		v.snapshots = slices.DeleteFunc(slices.Clone(v.snapshots), func(version uint32) bool {
			return version <= s.Version && !slices.Contains(s.Keep, version)
		})
		v.Serial++
		if s.Version >= v.Newest {
			v.Newest, v.Prepared = s.Version, false
		}
	case s.Kind == backend.StepPrepare && prepared, s.Kind == backend.StepCut && v.Has(s.Version):
		// A repetition.
	case s.Kind == backend.StepPrepare && s.Version > v.Newest:
		v.Newest, v.Prepared = s.Version, true
	case s.Kind == backend.StepCut && prepared && len(v.snapshots) < maxLiveSnapshots-1: // one is for withCloneBase
		v.snapshots, v.Prepared = append(slices.Clip(v.snapshots), s.Version), false
		v.Serial++
	default:
		return v, fmt.Errorf("%w: %v has changed while its snapshot was made", backend.ErrConflict, s.Volume)
	}
	return v, nil
}

// Layers has the versions of the volumes that have, or had, snapshots, and the layers of their
// chunks. It depends on nothing but the log. Only the state machine changes it.
type Layers struct {
	// used says that the table may have entries. It spares copysets without snapshots the lock.
	used atomic.Bool
	// mu guards volumes and stacks.
	mu      sync.RWMutex
	volumes map[backend.VolumeID]Versions
	stacks  map[backend.ChunkID]Stack
	// pending has the stacks that the present wave changes. Only the state machine uses it. Reads see them once the
	// store has the data.
	pending map[backend.ChunkID]Stack
}

func newLayerTable() *Layers {
	return &Layers{volumes: map[backend.VolumeID]Versions{}, stacks: map[backend.ChunkID]Stack{}, pending: map[backend.ChunkID]Stack{}}
}

func (t *Layers) VersionsOf(id backend.VolumeID) (v Versions, some bool) {
	if t.used.Load() {
		t.mu.RLock()
		v, some = t.volumes[id]
		t.mu.RUnlock()
	}
	return v, some
}

// NewestVersions returns for each volume the highest version that a step has named.
func (t *Layers) NewestVersions() map[backend.VolumeID]uint32 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	newest := make(map[backend.VolumeID]uint32, len(t.volumes))
	for id, v := range t.volumes {
		newest[id] = v.Newest
	}
	return newest
}

func (t *Layers) SetVersions(id backend.VolumeID, v Versions) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.volumes[id] = v
	t.used.Store(true)
}

// forget forgets the snapshots of a deleted volume. Its layers go with its chunks.
func (t *Layers) forget(id backend.VolumeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.volumes, id)
}

// Shown returns the stack of a chunk for reads.
func (t *Layers) Shown(id backend.ChunkID) (s Stack) {
	if t.used.Load() {
		t.mu.RLock()
		s = t.stacks[id]
		t.mu.RUnlock()
	}
	return s
}

// get returns the stack of a chunk for the state machine.
func (t *Layers) get(id backend.ChunkID) Stack {
	if s, changed := t.pending[id]; changed {
		return s
	}
	return t.Shown(id)
}

// publish shows the pending stacks.
func (t *Layers) publish() {
	if len(t.pending) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, s := range t.pending {
		t.stacks[id] = s
		if len(s) == 0 {
			delete(t.stacks, id)
		}
	}
	clear(t.pending)
}

// ChunkIDs lists the chunks that have layers, in order.
func (t *Layers) ChunkIDs() []backend.ChunkID {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Sorted(maps.Keys(t.stacks))
}

// empty takes no lock, so only the state machine may call it.
func (t *Layers) empty() bool { return t == nil || len(t.volumes)+len(t.stacks) == 0 }

// hasLinks takes no lock, so only the state machine may call it.
func (t *Layers) hasLinks() bool {
	for _, s := range t.stacks {
		if s.hasLinks() {
			return true
		}
	}
	return false
}

func (t *Layers) replace(other *Layers) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.volumes, t.stacks = other.volumes, other.stacks
	t.used.Store(!t.empty())
}

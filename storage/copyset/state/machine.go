package state

import (
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// Machine holds the replicated state, and decides from it what each command writes to chunk files. It does no IO,
// and reads no clock, so all replicas decide alike. One goroutine applies commands; any may query the tables.
type Machine struct {
	Volumes *Volumes
	Chunks  *Chunks
	Layers  *Layers
	// MergeDue is set when a snapshot is removed or a volume reverted: layers may be left to merge.
	MergeDue atomic.Bool

	id       backend.CopysetID
	unfenced bool
	// freed has, for each volume that lost chunks, the last entry that deleted some. The deletion
	// may not be durable in the store until a raft snapshot covers that entry.
	freed map[backend.VolumeID]uint64
}

// NewMachine returns the state before the first entry. unfenced turns off the fence and the sessions, for tests.
func NewMachine(id backend.CopysetID, unfenced bool) *Machine {
	return &Machine{
		Volumes: newVolumeTable(), Chunks: newChunkSet(), Layers: newLayerTable(),
		id: id, unfenced: unfenced, freed: make(map[backend.VolumeID]uint64),
	}
}

// Load replaces the tables by those of a raft snapshot.
func (m *Machine) Load(st *State) {
	m.Volumes.replace(st.Volumes)
	m.Chunks.replace(st.Chunks)
	m.Layers.replace(st.Layers)
}

// At returns the tables for a raft snapshot. They are not copied.
func (m *Machine) At(applied, ceiling uint64) *State {
	return &State{Volumes: m.Volumes, Chunks: m.Chunks, Layers: m.Layers, Applied: applied, Ceiling: ceiling}
}

// Apply applies a command that is neither a batch nor a digest, and returns the outcome for its proposer. It calls run
// whenever the operations in w must be carried out before it can go on; run must end with Publish. After an err, the
// replica cannot go on.
func (m *Machine) Apply(w *Writes, index uint64, c *Command, run func() error) (outcome, err error) {
	w.run = run
	defer func() { w.run = nil }()
	switch c.Kind {
	case KindFence:
		volume, epoch := c.fence()
		if m.EndsEpoch(w, volume, epoch) {
			if err := run(); err != nil {
				return nil, err
			}
		}
		if epoch == DeletedEpoch {
			m.Volumes.Delete(volume)
			m.Layers.forget(volume)
		} else if m.Volumes.raise(volume, epoch) == nil && !m.unfenced {
			outcome = m.StaleEpoch(volume, epoch)
		}
	case KindFenceChunks:
		for i := range c.Count {
			m.Volumes.Delete(fenceID(c.fenced(i)))
		}
	case KindDelete:
		m.freed[c.deleteVolume()] = index
		err = m.applyDelete(w, c)
	case KindStep:
		if err = run(); err == nil {
			step, _ := c.Step()
			outcome = m.applyStep(step)
		}
	case KindAdopt:
		if err = run(); err == nil {
			snapshot, serial, _ := c.Adoption()
			outcome = m.applyAdoption(snapshot, serial)
		}
	case KindGraft:
		if err = w.makeRoom(); err == nil {
			g, _ := c.Graft()
			outcome = m.applyGraft(w, g)
		}
	case KindMove:
		mv, _ := c.Move()
		return m.applyMove(w, mv)
	case KindRevert:
		revert, _ := c.Revert()
		return m.applyRevert(w, revert)
	}
	return outcome, err
}

// EndsEpoch says whether a command with this epoch must wait until the operations in w are carried out. A new owner may
// read as soon as its epoch is admitted, and the data must not change under it. So all changes of the old owner must be
// written first.
func (m *Machine) EndsEpoch(w *Writes, volume backend.VolumeID, epoch backend.Epoch) bool {
	return w.N > 0 && epoch > m.Volumes.EpochOf(volume) &&
		slices.ContainsFunc(w.Ops[:w.N], func(op backend.Op) bool { return op.Volume == volume })
}

// Publish shows readers the chunks and layers of w. Call it when all its operations are made.
func (m *Machine) Publish(w *Writes) {
	if len(w.touched) > 0 {
		m.Chunks.publish(w.touched)
		w.touched = w.touched[:0]
	}
	m.Layers.publish()
}

// Admit decides whether op is applied, and if so adds it to w. op must be in w.Ops[w.N+1].
func (m *Machine) Admit(w *Writes, op *backend.Op) error {
	if err := m.CheckFence(op); err != nil {
		return err
	}
	versions, layered, first := m.versionsFor(op)
	ofClone := op.Flags.Has(backend.FlagClone)
	if layered {
		if err := m.checkLayered(versions, op); err != nil {
			return err
		}
	}
	if !m.unfenced {
		switch m.Volumes.Decide(op) {
		case VerdictDone:
			return nil
		case verdictStale:
			return m.StaleEpoch(op.Volume, op.Epoch)
		}
	} else {
		m.Volumes.raise(op.Volume, max(op.Epoch, m.Volumes.EpochOf(op.Volume)))
	}
	info, exists := m.Chunks.Get(op.Chunk.ID)
	if exists && (info.Volume != op.Volume || info.size != op.Chunk.Size) {
		return fmt.Errorf("%w: %v is of %v and %d bytes, the operation says %v and %d", backend.ErrInvalid,
			op.Chunk.ID, info.Volume, info.size, op.Volume, op.Chunk.Size)
	}
	if first {
		m.Layers.SetVersions(op.Volume, versions)
	}
	op.Chunk.Copyset = m.id
	op.Epoch, op.Flags = StoreEpoch, op.Flags&backend.FlagNoHole
	switch frees := FreesSpace(op); {
	case frees && !exists && !ofClone:
		return nil
	case layered:
		m.addLayered(w, versions, *op)
		return nil
	case frees && op.Len == op.Chunk.Size:
		m.Chunks.remove(op.Chunk.ID)
		w.touched = append(w.touched, op.Chunk.ID)
	case !exists:
		m.ensureChunk(w, op.Volume, op.Chunk)
	}
	w.add(*op)
	return nil
}

// ensureChunk creates a chunk or a layer that does not exist according to the log. If the store already has such a
// file, it is from before a restart or from a removed replica, and is emptied.
func (m *Machine) ensureChunk(w *Writes, volume backend.VolumeID, ref backend.ChunkRef) {
	if _, exists := m.Chunks.Get(ref.ID); !exists {
		m.Chunks.create(ref.ID, ChunkInfo{Volume: volume, size: ref.Size})
		w.empty(volume, ref)
	}
}

// applyDelete frees chunks. It may run w several times, because a delete may have more
// chunks than w has room for.
func (m *Machine) applyDelete(w *Writes, c *Command) error {
	volume := c.deleteVolume()
	for i := range c.Count {
		ref := c.Deleted(i)
		info, exists := m.Chunks.Get(ref.ID)
		if !exists || info.Volume != volume {
			continue
		}
		files, err := m.unstack(w, volume, ref.ID)
		if err != nil {
			return err
		}
		for _, id := range files {
			m.Chunks.remove(id)
			w.empty(volume, info.Ref(id, m.id))
			if err := w.makeRoom(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *Machine) StaleEpoch(volume backend.VolumeID, epoch backend.Epoch) error {
	seen := m.Volumes.EpochOf(volume)
	if seen >= backend.PurgedEpoch || IsSnapshot(volume) {
		return fmt.Errorf("%w: %v is deleted", backend.ErrStaleEpoch, volume)
	}
	return fmt.Errorf("%w: %v is at epoch %d, the operation at %d", backend.ErrStaleEpoch, volume, seen, epoch)
}

// EpochFor returns the epoch that op must have. A snapshot has no owner: any epoch will do until it is
// removed, and none after that.
func (m *Machine) EpochFor(op *backend.Op) backend.Epoch {
	volume, snapshot := op.Volume.Split()
	if snapshot == 0 {
		return m.Volumes.EpochOf(volume)
	}
	if v, _ := m.Layers.VersionsOf(volume); v.Has(snapshot) {
		return op.Epoch
	}
	return DeletedEpoch
}

// Unflushed lists the volumes that may have changes which are not durable in the store: those
// that were written, those that have chunks, and those that lost some since the last snapshot.
func (m *Machine) Unflushed(st *State) []backend.VolumeID {
	volumes := st.Chunks.volumes()
	for _, id := range st.Volumes.volumeIDs() {
		volumes[id] = struct{}{}
	}
	for id := range m.freed {
		volumes[id] = struct{}{}
	}
	return slices.Collect(maps.Keys(volumes))
}

// Flushed records that a raft snapshot covers the entries up to index.
func (m *Machine) Flushed(index uint64) {
	maps.DeleteFunc(m.freed, func(_ backend.VolumeID, last uint64) bool { return last <= index })
}

package state

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// Verdict is what the volume table decides about a change.
type Verdict uint8

const (
	// VerdictApply: the change is new. The table has noted it.
	VerdictApply Verdict = iota
	// VerdictDone: the change was applied before. It must not be applied again.
	VerdictDone
	// verdictStale: the change is of an older epoch.
	verdictStale
)

const (
	// maxVolumes bounds the volumes in an encoded state.
	maxVolumes = 1 << 22
	// maxListed is the largest number of deleted volumes that a raft snapshot lists as ordinary volumes at
	// DeletedEpoch. Older servers can read that; they do not know the set of deleted volumes.
	maxListed = 1 << 16

	// DeletedEpoch is the epoch of a deleted volume. No open ever gets it. A fence command raises
	// the volume to it before its chunks are deleted. To older servers it is an epoch like any
	// other, which fences all opens too.
	DeletedEpoch = ^backend.Epoch(0)
)

// Volumes ensures that each change is applied once, and only if it comes from the volume's owner. It depends on nothing
// but the log. One goroutine changes it; any may call EpochOf.
type Volumes struct {
	// mu guards byID and deleted. The epochs of volumes are read without it.
	mu   sync.RWMutex
	byID map[backend.VolumeID]*volumeEntry
	// deleted has the volumes at DeletedEpoch. Nothing else is kept of them.
	deleted volumeSet
	// clock counts the changes. It orders the sessions by last use.
	clock uint64
}

type volumeEntry struct {
	epoch atomic.Uint64
	// sessions of this epoch, in order of id. There is nearly always one.
	sessions []*session
	// forgotten is the highest session of this epoch that was dropped for lack of room. Ids of
	// sessions grow, so an unknown session up to this one may have been dropped: it is not known
	// what it has applied.
	forgotten backend.SessionID
}

func newVolumeTable() *Volumes {
	return &Volumes{byID: make(map[backend.VolumeID]*volumeEntry)}
}

// EpochOf returns the newest epoch of a volume, 0 for none.
func (t *Volumes) EpochOf(id backend.VolumeID) backend.Epoch {
	t.mu.RLock()
	v := t.byID[id]
	deleted := v == nil && t.deleted.has(id)
	t.mu.RUnlock()
	switch {
	case deleted:
		return DeletedEpoch
	case v == nil:
		return 0
	}
	return backend.Epoch(v.epoch.Load())
}

// Delete fences all opens of a volume permanently, and forgets everything else about it.
func (t *Volumes) Delete(id backend.VolumeID) {
	t.mu.Lock()
	delete(t.byID, id)
	t.deleted.add(id)
	t.mu.Unlock()
}

// raise fences the epochs before epoch. It returns nil if epoch itself is older than the newest,
// or if the volume is deleted.
func (t *Volumes) raise(id backend.VolumeID, epoch backend.Epoch) *volumeEntry {
	v := t.byID[id]
	if epoch == DeletedEpoch || v == nil && t.deleted.has(id) {
		return nil
	}
	if v == nil {
		v = &volumeEntry{}
		t.mu.Lock()
		t.byID[id] = v
		t.mu.Unlock()
	}
	switch old := v.epoch.Load(); {
	case uint64(epoch) < old:
		return nil
	case uint64(epoch) > old:
		v.sessions, v.forgotten = nil, 0
		v.epoch.Store(uint64(epoch))
	}
	return v
}

// Decide says what to do with a change that has passed CheckChange. It notes a change that is to be applied.
func (t *Volumes) Decide(op *backend.Op) Verdict {
	v := t.raise(op.Volume, op.Epoch)
	if v == nil {
		return verdictStale
	}
	i, known := v.find(op.Session)
	if !known {
		if op.Session <= v.forgotten {
			return verdictStale
		}
		i = v.add(op.Session)
	}
	s := v.sessions[i]
	t.clock++
	s.used = t.clock
	s.advance(op.Low)
	if op.Seq < s.low {
		return VerdictDone
	}
	s.reach(op.Seq)
	word, bit := op.Seq%s.size()/64, uint64(1)<<(op.Seq%64)
	if s.ring[word]&bit != 0 {
		return VerdictDone
	}
	s.ring[word] |= bit
	return VerdictApply
}

// find returns the index of a session, or where to insert it.
func (v *volumeEntry) find(id backend.SessionID) (i int, known bool) {
	return slices.BinarySearchFunc(v.sessions, id, func(s *session, id backend.SessionID) int { return cmp.Compare(s.id, id) })
}

// add adds a session and returns its index. If there is no room, it drops the one that was not
// used for the longest time.
func (v *volumeEntry) add(id backend.SessionID) int {
	if len(v.sessions) >= maxSessions {
		oldest := 0
		for i, s := range v.sessions {
			if s.used < v.sessions[oldest].used {
				oldest = i
			}
		}
		v.forgotten = max(v.forgotten, v.sessions[oldest].id)
		v.sessions = slices.Delete(v.sessions, oldest, oldest+1)
	}
	i, _ := v.find(id)
	v.sessions = slices.Insert(v.sessions, i, &session{id: id, low: 1, ring: make([]uint64, 1)})
	return i
}

// replace replaces the content by that of another table.
func (t *Volumes) replace(other *Volumes) {
	t.mu.Lock()
	t.byID, t.deleted, t.clock = other.byID, other.deleted, other.clock
	t.mu.Unlock()
}

// volumeIDs lists the volumes in the table that are not deleted.
func (t *Volumes) volumeIDs() []backend.VolumeID {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Sorted(maps.Keys(t.byID))
}

// encode writes the table. The same log gives the same bytes:
//
//	clock, number of volumes, of each in order of id:
//	  id, epoch, forgotten, number of sessions, of each in order of id:
//	    id, low, used, n, then n words of 8 bytes: bit i of the words says that
//	    low+i was applied; the last word is not 0
//
// Numbers are uvarints. If listed, the deleted volumes are among the volumes. Otherwise the set
// of them follows.
func (t *Volumes) encode(to *Encoder, listed bool) {
	ids := t.volumeIDs()
	if listed {
		ids = append(ids, t.deleted.ids()...)
		slices.Sort(ids)
	}
	deleted := &volumeEntry{}
	deleted.epoch.Store(uint64(DeletedEpoch))
	to.Uvarint(t.clock)
	to.Uvarint(uint64(len(ids)))
	for _, id := range ids {
		v := t.byID[id]
		if v == nil {
			v = deleted
		}
		to.Uvarint(uint64(id))
		to.Uvarint(v.epoch.Load())
		to.Uvarint(uint64(v.forgotten))
		to.Uvarint(uint64(len(v.sessions)))
		for _, s := range v.sessions {
			s.encode(to)
		}
	}
	if !listed {
		t.deleted.encode(to)
	}
}

// decodeVolumeTable reads what encode wrote.
func decodeVolumeTable(d *decoder, listed bool) (*Volumes, error) {
	t := newVolumeTable()
	t.clock = d.Uvarint("clock")
	n := d.Count("volumes", maxVolumes)
	last := backend.VolumeID(0)
	for i := range n {
		id := backend.VolumeID(d.Uvarint("volume"))
		if i > 0 && id <= last {
			d.fail("%v after %v", id, last)
		}
		last = id
		v := &volumeEntry{}
		v.epoch.Store(d.Uvarint("epoch"))
		v.forgotten = backend.SessionID(d.Uvarint("forgotten session"))
		v.decodeSessions(d, t.clock)
		if d.Err != nil {
			return nil, d.Err
		}
		if v.epoch.Load() == uint64(DeletedEpoch) {
			t.deleted.add(id)
			continue
		}
		t.byID[id] = v
	}
	if !listed {
		t.deleted.decode(d)
	}
	return t, d.Err
}

func (v *volumeEntry) decodeSessions(d *decoder, clock uint64) {
	last := backend.SessionID(0)
	for range d.Count("sessions", maxSessions) {
		s := decodeSession(d, clock)
		if s.id <= last {
			d.fail("session %d after %d", s.id, last)
		}
		if d.Err != nil {
			return
		}
		last = s.id
		v.sessions = append(v.sessions, s)
	}
}

package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sort"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/places"
)

type raftEntry = raft.Log

// Group is the log and the stable store of one copyset. Its methods may be called concurrently.
type Group struct {
	parent *Log
	id     backend.CopysetID

	// The following are guarded by parent.mu.

	// The entries first to last are in slots. There are none if first is last+1.
	first, last uint64
	slots       ring
	// bytes is the size of the entries, placed that of their payloads.
	bytes, placed int64
	// cached is the first entry that is in memory.
	cached uint64
	// stable has the values of the raft.StableStore, by key.
	stable map[string]*value
	// num is the number of the group's newest record, which may still be queued.
	num uint64
	// round is the writer's round that writes the group's newest record.
	round uint64
	// writing is the durable index once the present round is durable.
	writing uint64
	// damage is set if the group has lost records that were durable. Only Delete clears it.
	damage error
	// unmovable says that an entry that had to be moved (move.go) could not be read.
	unmovable bool
	// lastDamaged is the newest entry whose payload Open found damaged, or 0.
	lastDamaged uint64
	// parts is the function from SetPayloads, or nil.
	parts func(data []byte) []places.Part
	// evicted is the entry that left the cache last, if it is small and was one of the newest two. Raft asks for
	// the entry before those that it sends, also several times a second while the group is idle.
	evicted *raft.Log

	// durable changes only with parent.mu held.
	durable atomic.Uint64

	// These are num and whether the group is damaged as of the last record written, for the roster.
	// Only the writer uses them.
	writtenNum     uint64
	writtenDamaged bool
}

// value is a stable value. Its key and val do not change.
type value struct {
	key  string
	val  []byte
	seg  *segment // once written
	off  uint32
	size int64
	// replaces is the older value, which is not needed any more once this one is written.
	replaces *value
	// dead: the group was deleted.
	dead bool
}

var (
	_ raft.LogStore          = (*Group)(nil)
	_ raft.StableStore       = (*Group)(nil)
	_ raft.MonotonicLogStore = (*Group)(nil)
)

// errNoValue must have this text: package raft compares it.
var errNoValue = errors.New("not found")

// IsMonotonic implements raft.MonotonicLogStore: there are no gaps.
func (g *Group) IsMonotonic() bool { return true }

// FirstIndex implements raft.LogStore.
func (g *Group) FirstIndex() (uint64, error) {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	if g.damage != nil || g.slots.n == 0 {
		return 0, g.damage
	}
	return g.first, nil
}

// LastIndex implements raft.LogStore.
func (g *Group) LastIndex() (uint64, error) {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	if g.damage != nil || g.slots.n == 0 {
		return 0, g.damage
	}
	return g.last, nil
}

// slot returns an entry's slot, nil if there is none. Caller holds parent.mu.
func (g *Group) slot(index uint64) *slot {
	if g.slots.n == 0 || index < g.first || index > g.last {
		return nil
	}
	return g.slots.at(int(index - g.first))
}

// GetLog implements raft.LogStore. It returns raft.ErrLogNotFound if there is no such entry, and
// backend.ErrChecksum if the entry is damaged on the disk.
func (g *Group) GetLog(index uint64, log *raft.Log) error {
	for {
		g.parent.mu.Lock()
		s := g.slot(index)
		if g.damage != nil || s == nil {
			err := g.damage
			g.parent.mu.Unlock()
			if err == nil {
				err = raft.ErrLogNotFound
			}
			return err
		}
		cached := s.log
		if cached == nil && g.evicted != nil && g.evicted.Index == index {
			cached = g.evicted
		}
		if cached != nil {
			*log = *cached
			g.parent.mu.Unlock()
			return nil
		}
		was := *s
		g.parent.mu.Unlock()

		entry, err := g.read(index, was)
		if err == nil {
			*log = entry
			return nil
		}
		g.parent.mu.Lock()
		s = g.slot(index)
		same := s != nil && s.seg == was.seg && s.off == was.off
		g.parent.mu.Unlock()
		if same { // otherwise the entry was moved or deleted meanwhile
			return fmt.Errorf("entry %d of %v: %w", index, g.id, err)
		}
	}
}

// Term returns the term of an entry without reading it, and false if GetLog would not find the entry.
func (g *Group) Term(index uint64) (uint64, bool) {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	if s := g.slot(index); s != nil && g.damage == nil {
		return s.term, true
	}
	return 0, false
}

func entryOf(r record) raft.Log {
	log := raft.Log{Index: r.index, Term: r.term, Type: raft.LogType(r.logType), AppendedAt: timeOf(r.appended)}
	if len(r.data) > 0 {
		log.Data = r.data
	}
	if len(r.head) > 0 {
		log.Extensions = r.head
	}
	return log
}

// SyncTime returns how long a sync takes at present: the mean of the last few, or the time of the
// one under way if that is longer. It implements raftnet.Gate.
func (g *Group) SyncTime() time.Duration { return g.parent.SyncTime() }

// SyncTime is Group.SyncTime, which is the same for all groups.
func (l *Log) SyncTime() time.Duration {
	return max(time.Duration(l.meanSync.Load()), l.Stalled())
}

// Get implements raft.StableStore. If there is no value, the error says "not found".
func (g *Group) Get(key []byte) ([]byte, error) {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	if g.damage != nil {
		return nil, g.damage
	}
	v := g.stable[string(key)]
	if v == nil {
		return nil, errNoValue
	}
	return append([]byte(nil), v.val...), nil
}

// GetUint64 implements raft.StableStore. If there is no value, the error says "not found".
func (g *Group) GetUint64(key []byte) (uint64, error) {
	val, err := g.Get(key)
	if err != nil {
		return 0, err
	}
	if len(val) != 8 {
		return 0, fmt.Errorf("%w: stable value %q of %v has %d bytes, a number has 8", backend.ErrInvalid, key, g.id, len(val))
	}
	return binary.LittleEndian.Uint64(val), nil
}

// Bytes returns the size of the group's entries.
func (g *Group) Bytes() int64 {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	return g.bytes
}

// LastOld returns the group's newest entry that lies before the newest segments that together take at most bytes,
// 0 for none. The segment that is being written is never old.
func (g *Group) LastOld(bytes int64) uint64 {
	l := g.parent
	l.mu.Lock()
	defer l.mu.Unlock()
	i := len(l.segs) - 1
	for bytes -= l.segs[i].size; i > 0 && bytes >= l.segs[i-1].size; i-- {
		bytes -= l.segs[i-1].size
	}
	old := sort.Search(g.slots.n, func(k int) bool {
		seg := g.slots.at(k).seg
		return seg == nil || seg.seq >= l.segs[i].seq
	})
	if old == 0 {
		return 0
	}
	return g.first + uint64(old) - 1
}

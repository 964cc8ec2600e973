package raftlog

import (
	"encoding/binary"
	"math"

	"github.com/opencurve/curve-nbd/backend"
)

// Open drops a last batch that is incomplete. It may have been torn by a power cut, and then nobody relied on it. But
// it may also have been durable and acknowledged, and have been corrupted since. Only the other replicas can tell. So
// each group that may have had records in it gets a stable value, which says how far its log may have reached.

// droppedKey is the key of that value: a term and an index, little endian.
const droppedKey = "DroppedUpTo"

// unknownEnd stands for entries whose headers are unreadable, and for a vote.
var unknownEnd = backend.LogPosition{Term: math.MaxUint64, Index: math.MaxUint64}

// Dropped returns the last entry that a group may have acknowledged and then lost, or zero.
func Dropped(log interface{ Get([]byte) ([]byte, error) }) backend.LogPosition {
	val, err := log.Get([]byte(droppedKey))
	if err != nil || len(val) != 16 {
		return backend.LogPosition{}
	}
	return backend.LogPosition{Term: binary.LittleEndian.Uint64(val), Index: binary.LittleEndian.Uint64(val[8:])}
}

// DroppedPair returns the stable value that makes Dropped return end.
func DroppedPair(end backend.LogPosition) Pair {
	le := binary.LittleEndian
	return Pair{Key: droppedKey, Val: le.AppendUint64(le.AppendUint64(nil, end.Term), end.Index)}
}

// droppedRecords describes the records behind the end of the log.
type droppedRecords struct {
	// ends has the last entry of each group that is known to have records there.
	ends map[backend.CopysetID]backend.LogPosition
	// unreadable says that there are records of unknown groups too.
	unreadable bool
}

func (d droppedRecords) some() bool { return d.unreadable || len(d.ends) > 0 }

// findDropped looks for batches in the newest segment from end on.
func findDropped(content []byte, end int64, own segmentHeader) droppedRecords {
	d := droppedRecords{ends: map[backend.CopysetID]backend.LogPosition{}}
	next := end
	for off := end; off+sectorBytes <= int64(len(content)); off += sectorBytes {
		if h, ok := decodeBatchHeader(content, off, own); ok {
			d.unreadable = d.unreadable || off != next
			d.addBatch(content, off, h)
			next = off + h.bytes()
		}
	}
	// A batch with a damaged header still shows by its first record.
	if first := next + batchHeadLen; first < int64(len(content)) {
		_, found, _ := decodeRecord(content[first:], own.salt, at(own.seq, first))
		d.unreadable = d.unreadable || found
	}
	return d
}

func (d *droppedRecords) addBatch(content []byte, off int64, h batchHeader) {
	if h.flags&flagRoster != 0 {
		return
	}
	pos, rest := h.pos+batchHeadLen, content[off+batchHeadLen:][:h.length]
	for range h.count {
		rec, headOK, _ := decodeRecord(rest, h.salt, pos)
		switch {
		case !headOK:
			d.unreadable = true
			return
		case rec.kind == recordSet:
			d.ends[rec.copyset] = unknownEnd
		case rec.kind == recordEntry || rec.kind == recordPlaced:
			d.ends[rec.copyset] = d.ends[rec.copyset].Later(backend.LogPosition{Term: rec.term, Index: rec.index})
		}
		pos, rest = pos+position(rec.size), rest[rec.size:]
	}
}

// noteDropped queues the stable values, ahead of all other records. Until they are written, the first sector of the dropped
// batch stays, so that another start would find it too.
func (l *Log) noteDropped(d droppedRecords) {
	for id, g := range l.groups {
		end, some := d.ends[id]
		if d.unreadable {
			end, some = unknownEnd, true
		}
		if !some || g.num == 0 || g.damage != nil {
			continue
		}
		p := DroppedPair(end.Later(Dropped(g)))
		l.mu.Lock()
		g.queueValue(&value{key: p.Key, val: p.Val, size: recordBytes(len(p.Key), len(p.Val))})
		l.mu.Unlock()
	}
}

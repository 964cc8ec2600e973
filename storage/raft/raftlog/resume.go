package raftlog

import (
	"bytes"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/disk"
)

var resumedBehindLeftovers = planted.MarkRare("a raft log wiped the rest of its last segment at a start")

// tail is what the replay has seen of one segment. That of the newest segment lets the writer go on in it.
type tail struct {
	// content is the whole file.
	content []byte
	// last is the position of the last batch, and unused the size of the payloads that are in places.
	last   position
	unused int64
	// records counts all but the roster.
	records int
}

// canResume says whether the writer may append to the newest segment. After damage it may not: a new segment begins
// with a roster, which records the groups that are damaged.
func (r *recovery) canResume() bool {
	return r.tail.last != 0 && !r.flawed && complete(r.l.fs, r.used[len(r.used)-1].segment)
}

// resume lets the writer go on at the end of the newest segment, so that a start takes no space.
func (r *recovery) resume(w *writer, end position) error {
	f := r.used[len(r.used)-1]
	from := end.off()
	if r.dropped.some() {
		from += sectorBytes // see noteDropped
	}
	if err := r.wipeRest(w, f.segment, from); err != nil {
		return err
	}
	w.head, w.end, w.last, w.unused, w.placing = f.segment, end.off(), r.tail.last, r.tail.unused, f.head.placing
	w.synced = end
	w.sectors.begin(f.file.DirectSector(), r.tail.content[:w.end])
	w.reset()
	r.l.headRoom.Store(w.room())
	r.l.pool.firstDurable.Store(f.head.first)
	r.l.reconsider = true
	return w.writeMark()
}

// wipeRest durably zeros a segment behind the end of the log. What a power cut has left there has the segment's
// salt, so after a second power cut it could pass for a part of the batches that are written over it.
func (r *recovery) wipeRest(w *writer, s *segment, end int64) error {
	if r.l.opts.planted.has(skipWipe) {
		return nil
	}
	content, wiped := r.tail.content, false
	for from := end &^ (blockBytes - 1); from < s.size; from += zeroPiece {
		to := min(from+zeroPiece, s.size)
		rest := content[max(from, end):to]
		if bytes.Count(rest, []byte{0}) == len(rest) {
			continue
		}
		clear(rest)
		if err := w.overwrite(disk.File.WriteDirect, s.file, s.path, content[from:to], from); err != nil {
			return err
		}
		wiped = true
	}
	if wiped {
		resumedBehindLeftovers.Reached()
	}
	if r.l.opts.planted.has(skipTailSync) {
		return nil
	}
	// The sync is needed even if nothing was written: a start that was killed may have left zeros that are not durable.
	if err := s.file.SyncData(); err != nil {
		return diskError("sync end of "+s.path, err)
	}
	return nil
}

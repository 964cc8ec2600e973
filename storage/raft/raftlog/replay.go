package raftlog

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// segment replays a segment, and returns where it ends. content ends where the next segment begins.
// The last segment ends at the first batch that is not whole, unless that batch had been durable.
func (r *recovery) segment(s *segment, content []byte, last bool) int64 {
	own := s.header()
	off := int64(dataStart)
	for off < int64(len(content)) {
		pos := at(s.seq, off)
		h, ok := decodeBatchHeader(content, off, own)
		whole := ok && r.whole(content, off, h)
		if !whole && last && pos >= r.durable {
			return off
		}
		r.applyMark(pos)
		if ok {
			r.batch(s, content, off, h)
			r.tail.last = pos
			off += h.bytes()
			continue
		}
		next, found := r.nextBatch(content, off, own)
		switch {
		case found && off == dataStart && next.prev == pos:
			r.noteLostRoster()
		case found:
			r.noteLoss(next.pos, fmt.Sprintf("batch at %v is destroyed", pos))
		case last:
			end := off
			if r.durable.seq() == s.seq {
				end = max(off, min(r.durable.off(), int64(len(content))))
			}
			r.noteLoss(max(r.durable, at(s.seq, end)), fmt.Sprintf("batch at %v is destroyed", pos))
			return end
		default:
			r.noteLoss(at(s.seq, int64(len(content))), fmt.Sprintf("batch at %v is destroyed", pos))
			return int64(len(content))
		}
		off = next.pos.off()
	}
	return off
}

// nextBatch finds the next valid batch header after off.
func (r *recovery) nextBatch(content []byte, off int64, own segmentHeader) (batchHeader, bool) {
	for off += sectorBytes; off < int64(len(content)); off += sectorBytes {
		if h, ok := decodeBatchHeader(content, off, own); ok {
			return h, true
		}
	}
	return batchHeader{}, false
}

// whole says whether every record of a batch is valid.
func (r *recovery) whole(content []byte, off int64, h batchHeader) bool {
	at0, rest := h.pos+batchHeadLen, content[off+batchHeadLen:off+batchHeadLen+h.length]
	for range h.count {
		rec, headOK, ok := decodeRecord(rest, h.salt, at0)
		if !ok && !(headOK && r.l.opts.planted.has(skipChecksum)) {
			return false
		}
		rest = rest[rec.size:]
		at0 += position(rec.size)
	}
	return len(rest) == 0
}

// batch replays the valid records of a batch.
func (r *recovery) batch(s *segment, content []byte, off int64, h batchHeader) {
	end := off + batchHeadLen + h.length
	at0 := off + batchHeadLen
	for range h.count {
		rec, headOK, ok := decodeRecord(content[at0:end], h.salt, at(s.seq, at0))
		switch {
		case ok || headOK && r.l.opts.planted.has(skipChecksum):
			r.record(s, uint32(at0), h.pos, rec)
		case h.flags&flagRoster != 0:
			r.noteLostRoster()
			return
		case headOK:
			t := r.track(rec.copyset)
			t.group.num = rec.num
			r.damage(t, fmt.Errorf("%w: raft log of %v: record at %v", backend.ErrChecksum, rec.copyset, at(s.seq, at0)))
		default:
			r.noteLoss(h.pos+position(h.bytes()), fmt.Sprintf("record at %v is destroyed", at(s.seq, at0)))
			return
		}
		at0 += rec.size
	}
}

// record replays one record of the batch at pos.
func (r *recovery) record(s *segment, off uint32, pos position, rec record) {
	if rec.kind == recordRoster {
		if roster, ok := decodeRoster(rec.data); ok {
			r.roster(pos, roster)
			return
		}
		r.noteLoss(pos+1, fmt.Sprintf("roster at %v is impossible", pos))
		return
	}
	r.fresh = false
	r.tail.records++
	t := r.track(rec.copyset)
	g := t.group
	switch {
	case rec.kind == recordDelete:
		r.resetGroup(t)
		t.seen, t.proven = true, pos
		return
	case rec.kind == recordReset:
		r.resetGroup(t)
	case rec.num != g.num+1 && (t.seen || !r.lenient):
		r.damage(t, fmt.Errorf("%w: raft log of %v: record %d follows record %d", backend.ErrChecksum, g.id, rec.num, g.num))
	}
	g.num, t.seen, t.proven = rec.num, true, pos
	if g.damage == nil {
		if err := r.apply(g, s, off, rec); err != nil {
			r.damage(t, err)
		}
	}
}

// apply makes the change of a record to its group.
func (r *recovery) apply(g *Group, s *segment, off uint32, rec record) error {
	switch rec.kind {
	case recordEntry, recordPlaced:
		entry, err := slotOf(s, off, rec)
		if err != nil {
			return fmt.Errorf("raft log of %v: entry %d: %w", g.id, rec.index, err)
		}
		if g.slots.n > 0 && rec.index != g.last+1 || rec.index == 0 {
			return fmt.Errorf("%w: raft log of %v: entry %d follows entry %d", backend.ErrChecksum, g.id, rec.index, g.last)
		}
		if g.slots.n == 0 {
			g.first, g.last = rec.index, rec.index-1
		}
		g.appendSlot(entry)
		s.live += int64(entry.size)
		r.tail.unused += int64(entry.size) - rec.size
	case recordPrefix:
		g.releaseThrough(rec.index)
	case recordSuffix:
		g.releaseFrom(rec.index)
	case recordSet:
		v := &value{key: string(rec.head), val: append([]byte(nil), rec.data...), seg: s, off: off, size: rec.size}
		if old := g.stable[v.key]; old != nil {
			r.l.dropLive(old.seg, old.size)
		}
		g.stable[v.key] = v
		s.live += rec.size
	}
	r.applyDrops()
	return nil
}

func (r *recovery) applyDrops() {
	for _, d := range r.l.drops {
		if d.seg != nil { // places are held only after the replay
			d.seg.live -= d.bytes
		}
	}
	r.l.drops = r.l.drops[:0]
}

// track returns what is known of a group.
func (r *recovery) track(id backend.CopysetID) *track {
	t := r.tracks[id]
	if t == nil {
		t = &track{group: r.l.group(id)}
		r.tracks[id] = t
	}
	return t
}

// damage marks a group as damaged.
func (r *recovery) damage(t *track, err error) {
	r.flawed = true
	if t.group.damage == nil {
		t.group.damage = err
	}
}

// resetGroup makes a group empty, without damage.
func (r *recovery) resetGroup(t *track) {
	t.group.clear()
	r.applyDrops()
	t.group.num, t.group.damage = 0, nil
}

// noteLoss records that records before end were destroyed, and that it is not known of which
// groups.
func (r *recovery) noteLoss(end position, what string) {
	r.l.opts.Logger.Error("raft log is damaged", "dir", r.l.dir, "what", what)
	r.fresh, r.flawed = false, true
	r.lost = max(r.lost, end)
}

// noteLostRoster records that only a roster was destroyed.
func (r *recovery) noteLostRoster() {
	r.l.opts.Logger.Error("raft log has a damaged roster, which loses no data", "dir", r.l.dir)
	r.flawed = true
	if r.fresh {
		r.fresh, r.lenient = false, true
	}
}

// applyMark applies the roster of the mark, once replay has reached its position.
func (r *recovery) applyMark(pos position) {
	if r.markApplied || pos < r.mark.durable {
		return
	}
	r.markApplied = true
	if len(r.used) > 0 && r.mark.durable < at(r.used[0].seq, dataStart) {
		return // older than all that is left
	}
	if r.mark.count > 0 {
		r.roster(r.mark.durable, r.mark.roster)
	}
}

// roster compares the groups with a roster from position pos. Groups that are not in it were
// deleted.
func (r *recovery) roster(pos position, roster []rosterEntry) {
	listed := make(map[backend.CopysetID]bool, len(roster))
	for _, m := range roster {
		listed[m.id] = true
		t := r.track(m.id)
		g := t.group
		if g.num != m.num && !r.fresh && (t.seen || !r.lenient) {
			r.damage(t, fmt.Errorf("%w: raft log of %v: its records end with number %d where %d were written", backend.ErrChecksum, m.id, g.num, m.num))
		}
		if m.damaged && g.damage == nil {
			g.damage = fmt.Errorf("%w: raft log of %v: found damaged earlier", backend.ErrChecksum, m.id)
		}
		g.num, t.seen, t.proven = m.num, true, pos
	}
	for id, t := range r.tracks {
		if !listed[id] {
			r.resetGroup(t)
			t.seen, t.proven = true, pos
		}
	}
	r.fresh, r.lenient = false, false
}

package raftlog

import "github.com/opencurve/curve-nbd/internal/planted"

// A few old records of idle groups can keep the oldest segment from being freed. Then they are
// moved: written again at the end of the log.
//
// If a group has entries in the oldest segment, all its records are moved, in one batch that begins
// with a reset. So after a crash either the old records count or the new ones. If it has only
// stable values there, only those are moved, because its entries may be many.
//
// A group without a majority cannot commit its last entries, so no raft snapshot removes them. They would keep all
// later segments in use, for as long as other groups write. So a log that has grown too large moves much more data: see
// overgrown.

// move is a group whose records are moved. fetched has the entries that were not in memory.
type move struct {
	group   *Group
	values  bool // only the values in the oldest segment
	fetched map[uint64]*raftEntry
}

var entriesMoved = planted.MarkRare("log: entries move out of the oldest segment")

// fetchMoves chooses the groups to move, and reads their entries.
func (l *Log) fetchMoves() []move {
	l.mu.Lock()
	moves := l.chooseMoves()
	type place struct {
		move  int
		index uint64
		slot  slot
	}
	var cold []place
	for m := range moves {
		g := moves[m].group
		for i := 0; i < g.slots.n && !moves[m].values; i++ {
			entriesMoved.Reached()
			if s := g.slots.at(i); s.log == nil {
				cold = append(cold, place{m, g.first + uint64(i), *s})
			}
		}
	}
	l.mu.Unlock()
	for _, c := range cold {
		m := &moves[c.move]
		log, err := m.group.read(c.index, c.slot)
		if err != nil {
			l.opts.Logger.Error("raft log entry cannot be moved; its segment stays until the group takes a raft snapshot",
				"copyset", m.group.id, "index", c.index, "error", err)
			l.mu.Lock()
			m.group.unmovable = true
			l.mu.Unlock()
			return nil
		}
		if m.fetched == nil {
			m.fetched = make(map[uint64]*raftEntry)
		}
		m.fetched[c.index] = &log
	}
	return moves
}

// chooseMoves returns the groups to move so that the oldest segment becomes free, none if that is
// too much work. Caller holds mu.
func (l *Log) chooseMoves() []move {
	if !l.reconsider || l.closing || len(l.segs) < 2 {
		return nil
	}
	l.reconsider = false
	oldest := l.segs[0]
	var moves []move
	var total int64
	limit, overgrown := l.maxMove(), l.overgrown()
	for _, g := range l.groups {
		m, bytes := g.moveFrom(oldest)
		if bytes == 0 {
			continue
		}
		total += bytes
		if bytes > limit || total > oldest.size/4 && !overgrown || !m.values && (g.unmovable || !l.wantsOldest()) {
			return nil // a raft snapshot frees the segment: see Pinning
		}
		if total <= l.opts.maxRecord() { // the other groups move in later rounds, because clients wait meanwhile
			moves = append(moves, m)
		}
	}
	l.reconsider = total > l.opts.maxRecord()
	return moves
}

// overgrown says whether the log is so large, and so much of it garbage, that large moves pay off. A full disk has no
// room for them. Moved records may fill only half of each segment, so the log shrinks only if far less than half of it
// is live. Caller holds mu.
func (l *Log) overgrown() bool {
	if len(l.segs) <= l.mostSegments() || l.Full() {
		return false
	}
	var live, size int64
	for _, s := range l.segs {
		live, size = live+s.live, size+s.size
	}
	return live < size/4
}

// mostSegments returns how many segments may be in use before large moves are considered. Raft snapshots get time to
// free what this process has written, but older segments have had that time. Caller holds mu.
func (l *Log) mostSegments() int {
	if len(l.segs) > 1 && l.segs[0].seq < l.openedSeq {
		return usualSegments - l.opts.Reserve - 1
	}
	return overgrownSegments
}

// maxMove returns how many bytes of one group may be moved to empty the oldest segment. Caller holds mu.
func (l *Log) maxMove() int64 {
	if l.overgrown() {
		return l.opts.maxRecord()
	}
	return min(1<<20, l.opts.SegmentBytes/16)
}

// wantsOldest says whether the oldest segment is worth moving entries; stable values are always worth it. Segments from
// before this Open may be nearly empty, because releases up to 3 begin one at each start. Caller holds mu.
func (l *Log) wantsOldest() bool {
	n := len(l.segs)
	return n > keepSegments || n > 1 && l.Full() || n > 2 && l.segs[1].seq < l.openedSeq
}

// moveFrom returns what must be moved so that the group needs nothing in seg, the oldest segment,
// and how many bytes that is; 0 for nothing.
func (g *Group) moveFrom(seg *segment) (move, int64) {
	// Entries lie in the order of their indexes, and all are moved together.
	if g.slots.n > 0 && g.slots.at(0).seg == seg {
		return move{group: g}, g.moveBytes()
	}
	var bytes int64
	for _, v := range g.stable {
		if v.seg == seg {
			bytes += v.size
		}
	}
	return move{group: g, values: true}, bytes
}

func (g *Group) moveBytes() int64 {
	n := g.bytes + recordHeadLen
	for _, v := range g.stable {
		n += v.size
	}
	return n
}

// appendMoves appends the present records of the groups to be moved to items. Caller holds mu.
func (l *Log) appendMoves(items []item, moves []move) []item {
	for _, m := range moves {
		if m.values {
			items = m.group.moveValues(items, l.segs[0])
			continue
		}
		if n := m.group.moveBytes(); n > l.maxMove() || !m.covers() {
			l.reconsider = true // it changed meanwhile
			continue
		}
		items = m.group.moveAll(items, m.fetched)
	}
	return items
}

// covers says whether every entry of the group is in memory or in fetched.
func (m move) covers() bool {
	g := m.group
	for i := range g.slots.n {
		if g.slots.at(i).log == nil && m.fetched[g.first+uint64(i)] == nil {
			return false
		}
	}
	return true
}

// moveAll appends to items all records of the group.
func (g *Group) moveAll(items []item, fetched map[uint64]*raftEntry) []item {
	first := len(items)
	if !g.parent.opts.planted.has(skipReset) {
		items = append(items, item{kind: recordReset, size: recordHeadLen})
	}
	for _, v := range g.stable {
		items = append(items, item{kind: recordSet, size: v.size, value: v})
	}
	for i := range g.slots.n {
		s, index := g.slots.at(i), g.first+uint64(i)
		log := s.log
		if log == nil {
			log = fetched[index]
		}
		items = append(items, item{kind: recordEntry, index: index, size: int64(s.size), log: log, from: s.seg, fromOff: s.off})
	}
	for i := first; i < len(items); i++ {
		items[first].together += items[i].size
	}
	return g.number(items, first)
}

// moveValues appends to items the stable values in seg.
func (g *Group) moveValues(items []item, seg *segment) []item {
	first := len(items)
	for _, v := range g.stable {
		if v.seg == seg {
			items = append(items, item{kind: recordSet, size: v.size, value: v})
		}
	}
	return g.number(items, first)
}

// number gives the items from first on the next numbers of the group.
func (g *Group) number(items []item, first int) []item {
	for i := first; i < len(items); i++ {
		g.num++
		items[i].group, items[i].num = g, g.num
	}
	g.round = g.parent.round
	return items
}

package raftlog

// finishRound publishes the round, which is durable now.
func (w *writer) finishRound() {
	l := w.l
	l.mu.Lock()
	for i := range w.items {
		it := &w.items[i]
		l.recordLocation(it)
		it.group.durable.Store(it.group.writing)
	}
	for _, d := range w.drops {
		if d.seg == nil {
			l.opts.Places.Release(d.places)
			continue
		}
		d.seg.live -= d.bytes
		l.reconsider = l.reconsider || d.seg == l.segs[0] || len(l.segs) > l.mostSegments()
	}
	l.freeSegments()
	l.cache.evict()
	l.queued -= w.roundBytes
	l.durableRound = l.round - 1
	done, after := l.writingDone, l.writingAfter
	l.writingDone = nil
	l.room.Broadcast()
	l.mu.Unlock()
	clear(w.items)
	clear(w.drops)
	if done != nil {
		close(done)
	}
	for i, fn := range after {
		fn()
		after[i] = nil
	}
}

// recordLocation records where a written record is. Caller holds mu.
func (l *Log) recordLocation(it *item) {
	switch it.kind {
	case recordEntry:
		s := it.group.slot(it.index)
		switch {
		case s == nil || it.from == nil && s.log != it.log || it.from != nil && (s.seg != it.from || s.off != it.fromOff):
			// The entry was deleted meanwhile. The next round has the record of that.
			it.seg.live += it.size
			l.dropLive(it.seg, it.size)
			return
		case s.seg != nil:
			s.seg.live -= it.size
		}
		if s.payload != nil && it.payload.Payload == nil { // the record has the whole entry
			l.opts.Places.Release(s.payload.Run)
			it.group.placed -= s.placedBytes()
			s.payload = nil
		}
		s.seg, s.off = it.seg, it.off
		it.seg.live += it.size
	case recordSet:
		v := it.value
		it.seg.live += v.size
		if v.seg != nil && !v.dead {
			v.seg.live -= v.size
		}
		if r := v.replaces; r != nil {
			v.replaces = nil
			r.seg.live -= r.size
		}
		v.seg, v.off = it.seg, it.off
		if v.dead {
			l.dropLive(it.seg, v.size)
		}
	}
}

// freeSegments gives the oldest segments back to the pool if nothing in them is needed. Caller
// holds mu.
func (l *Log) freeSegments() {
	for len(l.segs) > 1 && l.segs[0].live == 0 {
		l.pool.put(l.segs[0])
		l.segs[0] = nil
		l.segs = l.segs[1:]
		l.reconsider = true
		l.pool.wake()
	}
	l.pool.setUsed(len(l.segs))
}

package raftlog

import "slices"

// Deleted records stay in their segment until it is used again, and a removed file leaves them on the disk. To get rid of
// them, all present segments are put out of use, overwritten and removed.

// WipeSegments starts to retire, overwrite and remove all present segments. A segment is removed once the groups have
// deleted their entries in it; the log moves their stable values itself.
func (l *Log) WipeSegments() {
	l.pool.making.Lock()
	l.pool.wipeThrough.Store(l.pool.number)
	l.pool.making.Unlock()
	l.pool.wake()
}

// SegmentsWiped says whether all files are gone that existed at the last WipeSegments.
func (l *Log) SegmentsWiped() bool {
	l.pool.wake()
	l.wakeWriter()
	names, err := l.fs.ReadDir(l.dir)
	return err == nil && !slices.ContainsFunc(names, func(name string) bool {
		number, ok := parseSegmentName(name)
		return ok && number <= l.pool.wipeThrough.Load()
	})
}

// mustWipe says whether a segment must not be used again.
func (p *pool) mustWipe(s *segment) bool { return s.number <= p.wipeThrough.Load() }

// leaveWiped begins the next segment, if the head is to be wiped or its header names a spare segment that is.
func (w *writer) leaveWiped() error {
	p := w.l.pool
	if p.wipeThrough.Load() == 0 {
		return nil
	}
	p.mu.Lock()
	named := slices.ContainsFunc(p.spares, func(s *segment) bool { return p.mustWipe(s) && p.isNamed(s) })
	p.mu.Unlock()
	if !named && !p.mustWipe(w.head) || p.count() == 0 { // without a spare one, a full disk would stop the log
		return nil
	}
	return w.rollEarly()
}

package raftlog

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// roll begins the next segment. The old one is synced first, because the header of the new one says
// that it is durable.
func (w *writer) roll() error {
	if err := w.sync(); err != nil {
		return err
	}
	var next *segment
	err := w.untilSpace("begin a segment", func() (err error) {
		next, err = w.l.pool.get(w.l.opts.Reserve)
		return err
	})
	if err != nil {
		return err
	}
	return w.startSegment(next, w.synced)
}

// releaseSpares begins the next segment early, if that lets the pool remove spare segments.
func (w *writer) releaseSpares() error {
	if !w.l.pool.wantsHeader() {
		return nil
	}
	return w.rollEarly()
}

// rollEarly begins the next segment although this one has room, so that no header names the spare ones.
func (w *writer) rollEarly() error {
	if err := w.roll(); err != nil {
		return err
	}
	w.l.pool.wake()
	return w.sync()
}

// writeIdleMark writes the mark of a log that is idle or closing. A start reads all segments that the newest header names, so
// if several of them are spare by now, it first begins a segment whose header leaves them out.
func (w *writer) writeIdleMark() error {
	if w.l.pool.namesSpares() {
		if err := w.rollEarly(); err != nil {
			return err
		}
	}
	return w.writeMark()
}

// untilSpace repeats a step of the writer while the disk has no space for it. Nothing is lost meanwhile, because the
// waiting records were not acknowledged. The wait looks like a hung disk (Log.Stalled), so other servers take over.
func (w *writer) untilSpace(what string, step func() error) error {
	w.l.busy(true)
	defer w.l.busy(false)
	for waited := false; ; waited = true {
		err := step()
		if !errors.Is(err, backend.ErrNoSpace) {
			if waited {
				w.l.opts.Logger.Info("raft log goes on: the disk has space again", "dir", w.l.dir)
			}
			return err
		}
		if !waited {
			w.l.opts.Logger.Error("raft log waits for disk space", "dir", w.l.dir, "to", what, "error", err)
		}
		retry := time.NewTimer(retrySpace)
		select {
		case <-retry.C:
		case <-w.l.leaving:
			retry.Stop()
			return err
		}
	}
}

// startSegment puts a spare segment to use as the one after prev. Its header is durable before any
// batch follows.
func (w *writer) startSegment(s *segment, prev position) error {
	var salt [8]byte
	_, _ = rand.Read(salt[:]) // never fails
	if w.nextSeq == 0 {
		return fmt.Errorf("%w: raft log used up its segment numbers", backend.ErrIO)
	}
	s.fileMu.Lock()
	s.seq, s.salt = w.nextSeq, binary.LittleEndian.Uint64(salt[:])
	s.fileMu.Unlock()
	w.nextSeq++
	h := s.header()
	h.prev, h.first, h.placing = prev, w.l.firstSeq(s.seq), w.l.placing.Load()
	buf := make([]byte, dataStart)
	h.encode(buf)
	h.encode(buf[blockBytes:])
	if err := w.overwrite(disk.File.WriteAt, s.file, s.path, buf, 0); err != nil {
		return err
	}
	w.l.busy(true)
	defer w.l.busy(false)
	if !w.l.opts.planted.has(skipHeaderSync) {
		if err := s.file.SyncData(); err != nil {
			return diskError("sync header of "+s.path, err)
		}
	}
	w.l.pool.firstDurable.Store(h.first)
	w.head, w.end, w.last, w.unused, w.placing = s, dataStart, 0, 0, h.placing
	w.sectors.begin(s.file.DirectSector(), nil)
	w.synced = at(s.seq, dataStart)
	w.l.mu.Lock()
	w.l.segs = append(w.l.segs, s)
	w.l.pool.setUsed(len(w.l.segs))
	w.l.reconsider = true
	w.l.mu.Unlock()
	if err := w.writeMark(); err != nil {
		return err
	}
	return w.putRoster()
}

// firstSeq returns the oldest segment in use, or seq if there is none.
func (l *Log) firstSeq(seq uint32) uint32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.segs) == 0 {
		return seq
	}
	return l.segs[0].seq
}

// putRoster writes the first batch of a segment.
func (w *writer) putRoster() error {
	w.reset()
	r := record{kind: recordRoster, appended: never, data: appendRoster(nil, w.roster())}
	w.grow(recordBytes(0, len(r.data)))
	w.buf = r.appendTo(w.buf, w.head.salt, at(w.head.seq, w.end+int64(len(w.buf))))
	w.count = 1
	return w.flush(flagRoster)
}

// roster returns the groups as of the last batch that was written.
func (w *writer) roster() []rosterEntry {
	w.l.mu.Lock()
	defer w.l.mu.Unlock()
	var roster []rosterEntry
	for _, g := range w.l.groups {
		if g.writtenNum > 0 || g.writtenDamaged {
			roster = append(roster, rosterEntry{id: g.id, num: g.writtenNum, damaged: g.writtenDamaged})
		}
	}
	slices.SortFunc(roster, func(a, b rosterEntry) int { return cmp.Compare(a.id, b.id) })
	return roster
}

package raftlog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Open opens the log in dir, or makes it. The parent of dir must exist. Open drops a batch at the
// end that a power cut may have torn: see Dropped. For worse damage see Damaged.
func Open(fsys disk.FS, dir string, opts Options) (*Log, error) {
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	if err := errors.Join(fsys.MkdirAll(dir), fsys.SyncDir(path.Dir(dir))); err != nil {
		return nil, diskError("make "+dir, err)
	}
	l := &Log{
		fs: fsys, dir: dir, opts: opts, pool: newPool(fsys, dir, opts), opened: time.Now(),
		groups: make(map[backend.CopysetID]*Group), cache: cache{limit: opts.CacheBytes}, round: 1,
		wake: make(chan struct{}, 1), leaving: make(chan struct{}), dead: make(chan struct{}), stopped: make(chan struct{}),
	}
	l.meters, l.pool.wakeWriter = newMeters(l), l.wakeWriter
	l.room = sync.NewCond(&l.mu)
	r := &recovery{l: l, fresh: true}
	w := &writer{l: l}
	err = r.run(w)
	if err != nil {
		return nil, errors.Join(err, r.close(), w.marks.close())
	}
	l.noteDropped(r.dropped)
	l.pool.start()
	go w.run()
	l.wakeWriter() // an idle log, too, frees the segments that it does not need
	return l, nil
}

// recovery reads a log directory.
type recovery struct {
	l    *Log
	mark mark
	// files are all segment files, used those that belong to the log, in order.
	files []segmentFile
	used  []segmentFile
	// durable is how far the log is known to have been durable. Damage before this position is not a torn write.
	durable position
	maxSeq  uint32

	tracks map[backend.CopysetID]*track
	// fresh: nothing was read yet. The first roster says where the numbers begin.
	fresh bool
	// lenient: only the first roster was destroyed, so the numbers of a group may begin anywhere.
	lenient bool
	// markApplied: the roster of the mark was applied.
	markApplied bool
	// lost is the end of the last destroyed range whose records may belong to any group.
	lost position
	// flawed: this replay has found damage, of a group or only of a roster.
	flawed bool
	// tail describes the segment that is being read.
	tail    tail
	dropped droppedRecords
}

// track is how far the records of a group were checked.
type track struct {
	group *Group
	// proven is the position before which no record of the group is missing.
	proven position
	seen   bool
}

// segmentFile is a file and its header. seq is 0 if the header is not valid.
type segmentFile struct {
	*segment
	head segmentHeader
}

// run reads the whole log, and prepares w to go on with it.
func (r *recovery) run(w *writer) error {
	var err error
	if w.marks, r.mark, err = openMarks(r.l.fs, r.l.dir); err != nil {
		return err
	}
	if err := r.list(); err != nil {
		return err
	}
	r.tracks = make(map[backend.CopysetID]*track)
	r.chain()
	if len(r.used) == 0 && len(r.l.opts.Expected) > 0 {
		r.noteLoss(at(1, 0), "all segments are missing")
	}
	end, err := r.readAll()
	if err != nil {
		return err
	}
	if err := r.conclude(); err != nil {
		return err
	}
	return r.startWriting(w, end)
}

// list opens the segment files.
func (r *recovery) list() error {
	names, err := r.l.fs.ReadDir(r.l.dir)
	if err != nil {
		return diskError("list "+r.l.dir, err)
	}
	slices.Sort(names)
	for _, name := range names {
		number, ok := parseSegmentName(name)
		if !ok {
			continue
		}
		s := &segment{path: segmentPath(r.l.dir, number), number: number, size: r.l.opts.SegmentBytes}
		if s.file, err = disk.OpenStored(r.l.fs, s.path); err != nil {
			return diskError("open "+s.path, err)
		}
		f := segmentFile{segment: s}
		r.files = append(r.files, f)
		if f.head, err = readHeader(s); err != nil {
			return fmt.Errorf("%s: %w", s.path, err)
		}
		if f.head.seq != 0 {
			s.seq, s.salt, s.size = f.head.seq, f.head.salt, f.head.size
		}
		r.files[len(r.files)-1] = f
		r.l.pool.number = max(r.l.pool.number, number)
		r.maxSeq = max(r.maxSeq, f.head.seq)
	}
	return nil
}

// readHeader returns the newer one of a file's two headers, a zero one if neither is valid.
func readHeader(s *segment) (segmentHeader, error) {
	var newest segmentHeader
	var buf [sectorBytes]byte
	for off := int64(0); off < dataStart; off += blockBytes {
		if n, err := s.file.ReadAt(buf[:], off); n < len(buf) {
			if !errors.Is(err, io.EOF) {
				return newest, diskError("read header", err)
			}
			continue
		}
		h, err := decodeSegmentHeader(buf[:])
		if errors.Is(err, backend.ErrNotSupported) {
			return newest, err
		}
		if err == nil && h.seq > newest.seq {
			newest = h
		}
	}
	return newest, nil
}

// chain finds the segments that belong to the log: it begins with the newest, and follows the
// headers back. It also finds how far the log was durable. Other segments were put to use, but
// nothing was written to them.
func (r *recovery) chain() {
	r.durable = r.mark.durable
	all := slices.Clone(r.files)
	slices.SortFunc(all, func(a, b segmentFile) int { return cmp.Compare(b.seq, a.seq) }) // newest first
	var oldest segmentHeader
	first := uint32(0)
	for i, f := range all {
		switch {
		case f.seq == 0 || i > 0 && (f.seq < first || f.seq > oldest.prev.seq()):
			continue
		case i == 0:
			first = f.head.first
			r.durable = max(r.durable, f.head.prev)
		case f.seq < oldest.prev.seq():
			r.noteLoss(at(oldest.seq, 0), fmt.Sprintf("segment %d is missing", oldest.prev.seq()))
		}
		r.used = append(r.used, f)
		oldest = f.head
	}
	slices.Reverse(r.used)
	if oldest.seq != first {
		r.noteLoss(at(oldest.seq, 0), fmt.Sprintf("segment %d is missing", first))
	}
	if r.l.opts.planted.has(ignoreDurable) {
		r.durable, r.mark = 0, mark{}
	}
}

// readAll replays the segments, and returns the end of the log.
func (r *recovery) readAll() (position, error) {
	var end position
	var buf []byte
	for i, f := range r.used {
		if int64(cap(buf)) < f.size {
			buf = disk.AlignedBuffer(int(f.size))
		}
		buf = buf[:r.extent(i)]
		n, err := f.file.ReadAt(buf, 0)
		if n < len(buf) && !errors.Is(err, io.EOF) {
			return 0, diskError("read "+f.path, err)
		}
		clear(buf[n:])
		r.tail = tail{content: buf}
		r.l.segs = append(r.l.segs, f.segment)
		if i < len(r.used)-1 {
			r.segment(f.segment, buf, false)
			continue
		}
		for off := int64(dataStart); off < f.size; off += sectorBytes {
			if h, ok := decodeBatchHeader(buf, off, f.head); ok && !r.l.opts.planted.has(ignoreDurable) {
				r.durable = max(r.durable, h.durable)
			}
		}
		off := r.segment(f.segment, buf, true)
		end, r.dropped = at(f.seq, off), findDropped(buf, off, f.head)
		if err := r.rewriteTail(f.segment, buf, off); err != nil {
			return 0, err
		}
	}
	if tail := r.mark.head; tail > r.maxSeq {
		// The mark proves nothing here: any group may have written to this segment after it.
		r.noteLoss(at(tail+1, 0), fmt.Sprintf("segment %d is missing", tail))
	}
	r.applyMark(^position(0))
	return end, nil
}

// extent returns how much of the i-th segment may have batches. That may be very little.
func (r *recovery) extent(i int) int64 {
	f := r.used[i]
	if i+1 < len(r.used) && r.used[i+1].head.prev.seq() == f.seq {
		return min(f.size, r.used[i+1].head.prev.off())
	}
	return f.size
}

// rewriteTail writes the end of the log again, and syncs it. That data may be only in the page cache, and may wrongly
// be marked as clean there.
func (r *recovery) rewriteTail(s *segment, buf []byte, end int64) error {
	from := int64(dataStart)
	if r.durable.seq() == s.seq {
		from = max(from, r.durable.off())
	}
	if r.durable.seq() > s.seq || from >= end || r.l.opts.planted.has(skipTailSync) {
		return nil
	}
	if _, err := s.file.WriteAt(buf[from:end], from); err != nil {
		return diskError("write end of "+s.path, err)
	}
	if err := s.file.SyncData(); err != nil {
		return diskError("sync end of "+s.path, err)
	}
	return nil
}

// conclude decides which groups are damaged.
func (r *recovery) conclude() error {
	if r.lost > r.mark.durable {
		r.l.lost = fmt.Errorf("%w: raft log: records before %v were destroyed and it is not known whose", backend.ErrChecksum, r.lost)
		for _, id := range r.l.opts.Expected {
			if t := r.track(id); t.group.num == 0 {
				r.damage(t, r.l.lost)
			}
		}
	}
	for id, t := range r.tracks {
		g := t.group
		if g.damage == nil && t.proven < r.lost {
			g.damage = fmt.Errorf("%w: raft log of %v: records were destroyed before %v, possibly of this group", backend.ErrChecksum, id, r.lost)
		}
		if g.damage != nil {
			r.l.opts.Logger.Error("raft log is damaged: this replica must be rebuilt", "copyset", id, "error", g.damage)
			g.clear()
			r.applyDrops()
		}
		if err := g.holdPayloads(); err != nil {
			return err
		}
		g.writtenNum, g.writtenDamaged = g.num, g.damage != nil
		if g.num > 0 {
			r.l.listed++
		}
		g.cached = g.last + 1
		g.writing = g.last
		g.durable.Store(g.last)
	}
	return nil
}

// startWriting prepares w to append to the log, and makes the other files spare segments or removes them.
func (r *recovery) startWriting(w *writer, end position) error {
	l := r.l
	resumes := r.canResume()
	if n := len(r.used); !resumes && n > 0 && r.tail.records == 0 && r.lost == 0 && len(l.Damaged()) == 0 {
		// The newest segment has no records, so it can be used again.
		end = r.used[n-1].head.prev
		l.segs = l.segs[:n-1]
	}
	l.pool.firstDurable.Store(^uint32(0)) // segments that are not in use are not needed
	for _, f := range r.files {
		if slices.Contains(l.segs, f.segment) {
			continue
		}
		if complete(l.fs, f.segment) {
			l.pool.put(f.segment)
			continue
		}
		if err := errors.Join(f.close(), l.fs.Remove(f.path)); err != nil {
			return diskError("remove half-made "+f.path, err)
		}
	}
	// The names of files made before a crash may not be durable yet.
	if err := l.fs.SyncDir(l.dir); err != nil {
		return diskError("sync "+l.dir, err)
	}
	w.nextSeq = max(r.maxSeq, r.mark.head) + 1
	w.mark = r.mark
	begin := r.beginSegment
	if resumes {
		begin = r.resume
	}
	if err := begin(w, end); errors.Is(err, backend.ErrNoSpace) {
		return fmt.Errorf("%w; a start needs %d MiB: free them on this disk, or enlarge it", err, max(l.opts.SegmentBytes>>20, 1))
	} else if err != nil {
		return err
	}
	l.openedSeq = w.head.seq
	l.freeSegments()
	return nil
}

// beginSegment puts a new segment to use behind the end of the log.
func (r *recovery) beginSegment(w *writer, end position) error {
	if err := r.recordDamage(w, end); err != nil {
		return err
	}
	next, err := r.l.pool.get(0)
	if err != nil {
		return err
	}
	if err := w.startSegment(next, end); err != nil {
		return errors.Join(err, next.close())
	}
	return w.sync()
}

// recordDamage durably notes the damaged groups in the mark. That must precede the header of a new segment, which names
// only the segments that are left: after a crash, the log would look whole without the lost ones.
func (r *recovery) recordDamage(w *writer, end position) error {
	if len(r.l.Damaged()) == 0 {
		return nil
	}
	if len(r.used) == 0 {
		end = at(w.nextSeq, dataStart) // a mark that is older than all segments is ignored
	}
	return w.writeMarkAt(r.mark.head, end)
}

// complete says whether a file has its full size, and space for all of it.
func complete(fsys disk.FS, s *segment) bool {
	var end [sectorBytes]byte
	n, err := s.file.ReadAt(end[:], s.size-sectorBytes)
	if n < len(end) || err != nil {
		return false
	}
	space, err := fsys.Allocated(s.path)
	return err == nil && space >= s.size
}

func (r *recovery) close() error {
	var err error
	for _, f := range r.files {
		err = errors.Join(err, f.close())
	}
	return err
}

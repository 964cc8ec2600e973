package raftlog

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const segmentSuffix = ".segment"

// pool has the spare segments: old ones that can be used again, and new ones that its goroutine
// makes in advance.
type pool struct {
	fs   disk.FS
	dir  string
	opts Options
	// full says that a segment for the reserve could not be created.
	full atomic.Bool
	// saving is set by Log.SaveSpace.
	saving atomic.Bool
	// firstDurable is the oldest segment that the newest durable header needs. Older files may be
	// removed.
	firstDurable atomic.Uint32
	// wipeThrough is the number of the newest file that is to be overwritten and removed, or 0.
	wipeThrough atomic.Uint64

	// making is held while a segment is made, so that the writer waits for it if it needs one. It guards number.
	making waits.Mutex
	number uint64 // of the newest file

	mu     sync.Mutex // guards spares and used
	spares []*segment
	used   demand

	// wakeWriter wakes the log's writer, so that it checks wantsHeader.
	wakeWriter func()

	woken   chan struct{}
	stop    chan struct{}
	stopped chan struct{}
}

func newPool(fsys disk.FS, dir string, opts Options) *pool {
	return &pool{
		fs: fsys, dir: dir, opts: opts,
		woken: make(chan struct{}, 1), stop: make(chan struct{}), stopped: make(chan struct{}),
	}
}

func (p *pool) start() {
	go p.run()
	p.wake()
}

func (p *pool) wake() {
	waits.Wake(p.woken)
}

// run keeps the reserve complete, and removes spare segments that are too many.
func (p *pool) run() {
	defer close(p.stopped)
	retry := time.NewTimer(0)
	defer retry.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-p.woken:
		case <-retry.C:
		}
		if !p.fill() || p.aboveUsual() {
			retry.Reset(retryReserve)
		}
		p.trim()
		if p.wantsHeader() {
			p.wakeWriter()
		}
	}
}

// fill makes spare segments, and reports whether the reserve is complete.
func (p *pool) fill() bool {
	for p.count() < p.opts.Reserve {
		if waits.IsClosed(p.stop) {
			return true
		}
		p.making.Lock()
		err := p.add()
		p.making.Unlock()
		if err != nil {
			return false
		}
	}
	if p.full.Swap(false) {
		p.opts.Logger.Info("raft log has its reserve of segments again", "dir", p.dir)
	}
	return true
}

// isUsable says whether a spare segment can be used again.
func (p *pool) isUsable(s *segment) bool { return s.size == p.opts.SegmentBytes && !p.mustWipe(s) }

// count returns the number of usable spare segments.
func (p *pool) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for _, s := range p.spares {
		if p.isUsable(s) {
			n++
		}
	}
	return n
}

// put adds a segment that is not needed any more.
func (p *pool) put(s *segment) {
	p.mu.Lock()
	p.spares = append(p.spares, s)
	p.mu.Unlock()
}

func (p *pool) pop() *segment {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, s := range p.spares {
		if p.isUsable(s) {
			p.spares = append(p.spares[:i], p.spares[i+1:]...)
			return s
		}
	}
	return nil
}

// get returns a spare segment. If there are fewer than reserve, it makes some first, so that full
// is set before the last spare segment is used. With reserve 0 it makes one only if there is none.
func (p *pool) get(reserve int) (*segment, error) {
	defer p.wake()
	if p.count() >= max(1, reserve) {
		if s := p.pop(); s != nil { // nil if WipeSegments came in between
			return s, nil
		}
	}
	p.making.Lock()
	defer p.making.Unlock()
	var err error
	for err == nil && p.count() < max(1, reserve) && !p.full.Load() {
		err = p.add()
	}
	if s := p.pop(); s != nil {
		return s, nil
	}
	if err == nil { // the disk was full before, but may have space now
		return p.create()
	}
	return nil, err
}

// add makes a spare segment. Caller holds making.
func (p *pool) add() error {
	s, err := p.create()
	if err != nil {
		if !p.full.Swap(true) {
			p.opts.Logger.Error("raft log cannot make a segment for its reserve", "dir", p.dir, "spare", p.count(), "error", err)
		}
		return err
	}
	p.put(s)
	return nil
}

func segmentPath(dir string, number uint64) string {
	return fmt.Sprintf("%s/%08d%s", dir, number, segmentSuffix)
}

func parseSegmentName(name string) (uint64, bool) {
	digits, ok := strings.CutSuffix(name, segmentSuffix)
	number, err := strconv.ParseUint(digits, 10, 48)
	return number, ok && err == nil && fmt.Sprintf("%08d", number) == digits
}

// create makes a segment file with all its space. Caller holds making.
func (p *pool) create() (*segment, error) {
	p.number++
	s := &segment{path: segmentPath(p.dir, p.number), number: p.number, size: p.opts.SegmentBytes}
	f, err := p.fs.Create(s.path)
	if err != nil {
		return nil, diskError("create segment", err)
	}
	if err := zeroFill(f, s.size); err != nil {
		// Remove the incomplete file, because others may need its space.
		return nil, errors.Join(diskError("fill segment "+s.path, err), f.Close(), p.fs.Remove(s.path))
	}
	if !p.opts.planted.has(skipDirSync) {
		if err := p.fs.SyncDir(p.dir); err != nil {
			return nil, errors.Join(diskError("sync directory", err), f.Close(), p.fs.Remove(s.path))
		}
	}
	s.file = f
	return s, nil
}

// zeroFill writes zeros to the whole file, so that later syncs have only data to write and no
// metadata. It syncs in pieces, because one large sync would delay those of the segment in use.
func zeroFill(f disk.File, size int64) error {
	n := min(size, zeroPiece)
	zeros := disk.AlignedBuffer(int(n))[:n]
	for off := int64(0); off < size; off += int64(len(zeros)) {
		if _, err := f.WriteDirect(zeros[:min(int64(len(zeros)), size-off)], off); err != nil {
			return err
		}
		if err := f.SyncData(); err != nil {
			return err
		}
	}
	return nil
}

const zeroPiece = 1 << 20

// trim removes the spare segments that are too many, and those that are not usable.
func (p *pool) trim() {
	for {
		s := p.surplus()
		if s == nil {
			return
		}
		var wipeErr error
		if p.mustWipe(s) {
			wipeErr = zeroFill(s.file, s.size)
		}
		if err := errors.Join(wipeErr, s.close(), p.fs.Remove(s.path)); err != nil {
			p.opts.Logger.Warn("raft log cannot remove a spare segment", "path", s.path, "error", err)
		}
	}
}

// setUsed records how many segments are in use.
func (p *pool) setUsed(segments int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if segments != p.used.now {
		p.used.set(segments)
		p.wake()
	}
}

// aboveUsual says whether some spare segments will be surplus once the recent peak in demand has expired.
func (p *pool) aboveUsual() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spares) > max(p.opts.Reserve, usualSegments-p.used.now)
}

// keep returns how many spare segments stay. Caller holds mu.
func (p *pool) keep() int {
	if p.saving.Load() {
		return p.opts.Reserve
	}
	files := max(usualSegments, p.used.lately()+p.opts.Reserve)
	return max(min(files-p.used.now, maxSpares), p.opts.Reserve)
}

// surplus takes a spare segment to remove. It leaves one that no header names, since after damage Open can use no other.
func (p *pool) surplus() *segment {
	p.mu.Lock()
	defer p.mu.Unlock()
	tooMany := len(p.spares) > max(p.keep(), p.countNamed()+1)
	for i, s := range p.spares {
		if !p.isNamed(s) && (!p.isUsable(s) || tooMany) {
			p.spares = append(p.spares[:i], p.spares[i+1:]...)
			return s
		}
	}
	return nil
}

// isNamed says whether the newest durable header still refers to a spare segment. Without its file, the
// log would look damaged after a crash.
func (p *pool) isNamed(s *segment) bool { return s.seq != 0 && s.seq >= p.firstDurable.Load() }

// wantsHeader says whether spare segments are too many, and cannot be removed before another segment begins.
func (p *pool) wantsHeader() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	keep := p.keep()
	// A new segment does not help against a single named spare, because the segment that ends may become the next one.
	return len(p.spares) > keep && p.countNamed() >= max(keep, 2)
}

// namesSpares says whether the newest durable header refers to at least two spare segments. Only then does a new
// segment reduce their number, because the segment that ends may become spare itself.
func (p *pool) namesSpares() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.countNamed() >= 2
}

// countNamed counts the spare segments of the present size that a header names. Caller holds mu.
func (p *pool) countNamed() (named int) {
	for _, s := range p.spares {
		if p.isNamed(s) && s.size == p.opts.SegmentBytes {
			named++
		}
	}
	return named
}

func (p *pool) close() error {
	close(p.stop)
	<-p.stopped
	var err error
	for _, s := range p.spares {
		err = errors.Join(err, s.close())
	}
	return err
}

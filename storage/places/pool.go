package places

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// spareBytes is how many bytes of free places keep their disk blocks while payloads arrive.
const spareBytes = 512 << 20

// Options of a Pool. Zero values stand for the defaults.
type Options struct {
	// MaxOpen is about how many files stay open, each with up to two descriptors. Default 256.
	MaxOpen int
	// WithFile calls a function that needs a file descriptor, and may repeat it if there is none.
	WithFile func(func() error) error
	Logger   *slog.Logger
}

const (
	// The pool frees spares every trimEvery.
	trimEvery = time.Second
	// IdleAfter is the time without a new payload after which the pool counts as idle. Then it frees all spares, and
	// the raft logs should release their places.
	IdleAfter = 10 * time.Second
	// maxWrites is how many payloads are written at the same time.
	maxWrites = 8
)

// Pool has the places of one disk, in one directory. It creates the directory with the first payload.
type Pool struct {
	opts  Options
	space space
	files files
	// writes has a token for each payload that is being written.
	writes chan struct{}

	// diskFull says that the disk is full: see SaveSpace.
	diskFull atomic.Bool
	// created is when New was called, and taken is when the last payload was taken, as a duration since created.
	created time.Time
	taken   atomic.Int64
	// copied counts the places that chunks have copied home because they could not change them.
	copied atomic.Int64
	// wake wakes the goroutine that frees spares.
	wake    chan struct{}
	stop    context.CancelFunc
	trimmer sync.WaitGroup
}

// New returns a pool, without IO. Until Start, its places can be read and held, but neither taken nor changed.
func New(fsys disk.FS, dir string, o Options) *Pool {
	o.MaxOpen, o.Logger = cmp.Or(o.MaxOpen, 256), cmp.Or(o.Logger, slog.Default())
	if o.WithFile == nil {
		o.WithFile = func(do func() error) error { return do() }
	}
	p := &Pool{
		opts: o, space: space{shared: map[Place]int{}}, files: files{fs: fsys, dir: dir, opts: o, open: map[int]*file{}},
		writes: make(chan struct{}, maxWrites), wake: make(chan struct{}, 1), stop: func() {}, created: time.Now(),
	}
	p.files.failed = p.space.fail
	return p
}

// Start must be called once the raft log has registered as a holder of its places. From then on, a sole holder may
// change its place. But no place is allocated before Counted, because a map that has not been read yet may name any
// place, even one in a file that is lost.
func (p *Pool) Start() error {
	existing, err := p.files.list()
	if err != nil {
		return err
	}
	p.space.start(existing)
	var ctx context.Context
	ctx, p.stop = context.WithCancel(context.Background())
	p.trimmer.Go(func() { p.trim(ctx) })
	return nil
}

// Counted must be called once the maps of all chunks are registered as holders. It checks that each file is long enough
// for its held places, and then allows new payloads.
func (p *Pool) Counted(ctx context.Context) {
	for _, last := range p.space.lastHeld() {
		if ctx.Err() != nil {
			return
		}
		if _, err := p.checkPlace(last); err != nil {
			p.space.fail(last.file()) // the chunks that have data in it report the error
		}
	}
	p.space.counted()
	waits.Wake(p.wake)
}

// Close closes the files. It syncs nothing: the chunks have done so.
func (p *Pool) Close() {
	p.stop()
	p.trimmer.Wait()
	p.files.close()
}

// Hold adds a holder to places.
func (p *Pool) Hold(run Run) { p.space.hold(run.all) }

// Release removes a holder from places.
func (p *Pool) Release(run Run) { p.release(run.all) }

// HoldMap adds a holder to the places of a map.
func (p *Pool) HoldMap(m Map) { p.space.hold(m.all) }

// ReleaseMap removes a holder from the places of a map.
func (p *Pool) ReleaseMap(m Map) { p.release(m.all) }

func (p *Pool) release(places iter.Seq[Place]) {
	p.space.release(places, true)
	waits.Wake(p.wake)
}

// SaveSpace sets whether the disk is full. Then the pool keeps no spares, and takes no payloads.
func (p *Pool) SaveSpace(on bool) { p.diskFull.Store(on) }

// SpareBytes returns the disk space of free places.
func (p *Pool) SpareBytes() int64 { return int64(p.space.spareCount()) * Size }

// CopiedBytes counts what chunks have copied home because they could not change a place.
func (p *Pool) CopiedBytes() int64 { return p.copied.Load() * Size }

// Idle returns the time since the last payload, or since New.
func (p *Pool) Idle() time.Duration { return time.Since(p.created) - time.Duration(p.taken.Load()) }

// trim runs until ctx ends, and returns the disk blocks of surplus spares to the file system. It sleeps while there are
// no spares.
func (p *Pool) trim(ctx context.Context) {
	for waits.Sleep(ctx, waits.UntilBeat(trimEvery)) {
		keep := spareBytes / Size
		if p.diskFull.Load() || p.Idle() >= IdleAfter {
			keep = 0
		}
		p.freeAll(ctx, p.space.takeExcess(keep))
		if p.space.spareCount() == 0 {
			select {
			case <-p.wake:
			case <-ctx.Done():
			}
		}
	}
}

// freeAll frees the disk blocks of spares that takeExcess has returned, and releases them. It does not retry after an
// error: the places are still usable, and the next start treats them as spares again.
func (p *Pool) freeAll(ctx context.Context, spares []Run) {
	var failed error
	for _, run := range spares {
		if ctx.Err() == nil {
			failed = cmp.Or(p.files.free(run), failed)
		}
		p.space.release(run.all, false)
	}
	if failed != nil {
		p.opts.Logger.Warn("cannot give free places back to the file system", "dir", p.files.dir, "err", failed)
	}
}

package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// subdirs is the number of directories that the chunk files are spread over.
const subdirs = 256

// pendingSlots is a power of two, and large enough that two busy chunks rarely share a slot. If
// they do, Try only fails more often.
const pendingSlots = 1024

// Store is a directory of chunk files.
type Store struct {
	fs   disk.FS
	dir  string
	opts Options
	log  *slog.Logger

	index      *index
	manifest   *manifest
	space      spaceRules
	unverified unverifiedChunks
	// versions and stacks are for volumes with snapshots. cutting is held to change versions.
	versions atomic.Pointer[versions]
	cutting  sync.Mutex
	stacks   stacks
	// merging is held to merge layers, or to delete chunks: a merge would make a deleted one again.
	merging sync.Mutex
	volumes volumes
	// pending counts the submitted changes in flight, by hashed chunk id. Try does not touch a
	// chunk that has one.
	pending [pendingSlots]atomic.Int32
	// tick is the cleaner's clock.
	tick     atomic.Uint32
	counters counters
	// opened has the chunks that may have a file open, tables those with a table in memory.
	// tableBytes is the memory for these tables.
	opened, tables clock
	tableBytes     atomic.Int64
	// shortcutBytes is the memory of all shortcuts.
	shortcutBytes atomic.Int64
	// dirFailed has the failed sync of each directory.
	dirFailed [subdirs]atomic.Pointer[poisonError]

	// gate is held shared to send to a queue. Close holds it exclusively to set closed: after that,
	// nobody sends.
	gate   sync.RWMutex
	closed atomic.Bool
	// frozen: the store is read-only.
	frozen atomic.Bool
	// orderly: Close has made everything durable.
	orderly bool

	// Each writer has its own queue, which keeps the changes of a chunk in order.
	writers  []chan *backend.Op
	readers  chan *backend.Op
	flushers chan *volume
	syncers  chan syncJob
	behind   chan writtenRange
	// writingOut lets one chunk at a time be written out. Lock it before the chunk.
	writingOut sync.Mutex
	// flushSlots bounds the flushes that wait or run.
	flushSlots chan struct{}

	maxOpen      atomic.Int64 // chunks, as of now; see withFile
	closingFiles atomic.Bool  // somebody closes chunks for want of descriptors

	writeDone, readDone, flushDone, syncDone, cleanDone, behindDone sync.WaitGroup

	stopClean   chan struct{}
	cleanTicker *time.Ticker
}

var _ backend.Chunks = (*Store)(nil)

// Open opens the store in dir, and makes the directory if need be. The caller must Close it.
func Open(fsys disk.FS, dir string, opts Options) (*Store, error) {
	opts = opts.withDefaults()
	s := &Store{
		fs: fsys, dir: dir, opts: opts, log: opts.Logger,
		index:   newIndex(),
		volumes: volumes{byID: make(map[backend.VolumeID]*volume)},
		opened:  clock{slot: ofFiles}, tables: clock{slot: ofTables},
	}
	s.maxOpen.Store(int64(opts.MaxOpenChunks))
	s.frozen.Store(opts.ReadOnly)
	failedBefore, err := s.findFiles()
	if err != nil {
		return nil, err
	}
	s.learnSpaceRules()
	if err := s.useManifest(); err != nil {
		return nil, err
	}
	if failedBefore && !opts.Replicated { // a replica makes its unflushed changes again from its log
		s.poisonUnreported()
	}
	s.start()
	return s, nil
}

// findFiles fills the index. For failedBefore see syncLeftovers.
func (s *Store) findFiles() (failedBefore bool, err error) {
	switch {
	case s.opts.ReadOnly:
		return false, s.scan()
	case s.opts.Inventory != nil:
		s.useInventory(s.opts.Inventory)
		return false, nil
	}
	if err := s.makeDirs(); err != nil {
		return false, err
	}
	if failedBefore, err = s.syncLeftovers(); err != nil {
		return false, err
	}
	return failedBefore, s.scan()
}

func (s *Store) makeDirs() error {
	if err := s.fs.MkdirAll(s.dir); err != nil {
		return disk.Error("make the chunk directory "+s.dir, err)
	}
	have, err := s.fs.ReadDir(s.dir)
	if err != nil {
		return disk.Error("list the chunk directory "+s.dir, err)
	}
	found := make(map[string]bool, len(have))
	for _, name := range have {
		found[name] = true
	}
	for i := range subdirs {
		dir, _ := chunkName(backend.ChunkID(i))
		if found[dir] {
			continue
		}
		if err := s.fs.MkdirAll(s.dir + "/" + dir); err != nil {
			return disk.Error("make the chunk directory "+s.dir+"/"+dir, err)
		}
	}
	return nil
}

// scan lists the chunk files.
func (s *Store) scan() error {
	for i := range subdirs {
		dir, _ := chunkName(backend.ChunkID(i))
		names, err := s.fs.ReadDir(s.dir + "/" + dir)
		if s.opts.ReadOnly && disk.NotExist(err) {
			continue // a copy may lack empty directories
		}
		if err != nil {
			return disk.Error("list the chunk directory "+s.dir+"/"+dir, err)
		}
		for _, name := range names {
			id, ok := parseChunkName(dir, name)
			if !ok {
				s.log.Warn("not a chunk file, left alone", "path", s.dir+"/"+dir+"/"+name)
				continue
			}
			s.index.setFile(id, true)
			if s.opts.Replicated {
				s.index.setUnused(id)
			}
			s.foundFile(id)
			s.counters.chunks.Add(1)
		}
	}
	return nil
}

func (s *Store) start() {
	s.readers = make(chan *backend.Op, s.opts.QueueDepth)
	s.flushers = make(chan *volume, s.opts.FlushWorkers)
	s.syncers = make(chan syncJob, s.opts.SyncWorkers)
	s.flushSlots = make(chan struct{}, s.opts.QueueDepth)
	s.writers = make([]chan *backend.Op, s.opts.WriteWorkers)
	for i := range s.writers {
		s.writers[i] = make(chan *backend.Op, s.opts.QueueDepth)
		s.writeDone.Add(1)
		go s.writeWorker(s.writers[i])
	}
	startAll := func(n int, done *sync.WaitGroup, worker func()) {
		for range n {
			done.Add(1)
			go worker()
		}
	}
	if s.opts.WriteBehind {
		s.behind = make(chan writtenRange, maxBehind)
		startAll(1, &s.behindDone, s.writeBehind)
	}
	startAll(s.opts.ReadWorkers, &s.readDone, s.readWorker)
	startAll(s.opts.FlushWorkers, &s.flushDone, s.flushWorker)
	startAll(s.opts.SyncWorkers, &s.syncDone, s.syncWorker)
	s.stopClean = make(chan struct{})
	s.cleanTicker = time.NewTicker(max(s.opts.CleanAfter/cleanTicks, 1))
	startAll(1, &s.cleanDone, s.cleaner)
}

// stop refuses new operations and waits for those in the queues. It returns false if the store was
// closed before.
func (s *Store) stop() bool {
	s.gate.Lock()
	if s.closed.Swap(true) {
		s.gate.Unlock()
		return false
	}
	s.gate.Unlock()
	for _, q := range s.writers {
		close(q)
	}
	close(s.readers)
	close(s.flushers)
	s.writeDone.Wait()
	if s.behind != nil {
		close(s.behind) // write workers were the last to send to it
		s.behindDone.Wait()
	}
	s.readDone.Wait()
	s.flushDone.Wait()
	close(s.syncers) // flush workers were the last to send to it
	s.syncDone.Wait()
	s.cleanTicker.Stop()
	close(s.stopClean)
	s.cleanDone.Wait()
	return true
}

// Close implements backend.Chunks. A second Close does nothing.
func (s *Store) Close() error {
	if !s.stop() {
		return nil
	}
	err := s.eachShard(s.closeShard)
	s.syncManifest()
	s.manifest.close()
	if err != nil {
		return fmt.Errorf("close chunk store: %w", err)
	}
	s.orderly = !s.frozen.Load()
	return nil
}

// eachShard calls work for all shards of the index, for several at the same time.
func (s *Store) eachShard(work func(shard int) error) error {
	var mu sync.Mutex
	var errs []error
	var wg sync.WaitGroup
	shards := make(chan int)
	for range min(s.opts.SyncWorkers, indexShards) {
		wg.Go(func() {
			for i := range shards {
				if err := work(i); err != nil {
					mu.Lock()
					errs = append(errs, err)
					mu.Unlock()
				}
			}
		})
	}
	for i := range s.index.shards {
		shards <- i
	}
	close(shards)
	wg.Wait()
	return errors.Join(errs...)
}

func (s *Store) closeShard(i int) error {
	var errs []error
	for _, c := range s.index.appendChunks(nil, i) {
		if err := s.cleanNow(c); err != nil {
			errs = append(errs, err)
		}
		c.sync.Lock()
		c.mu.Lock()
		if !c.gone {
			s.forget(c)
		}
		c.mu.Unlock()
		c.sync.Unlock()
	}
	return errors.Join(errs...)
}

// use holds the gate for a call that runs on its caller's goroutine. The caller must unlock it.
func (s *Store) use(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.gate.RLock()
	if s.closed.Load() {
		s.gate.RUnlock()
		return errClosed
	}
	return nil
}

var errClosed = fmt.Errorf("chunk store: %w", backend.ErrClosed)

// Extents implements backend.Chunks.
func (s *Store) Extents(ctx context.Context, vol backend.VolumeID, ref backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	if err := s.use(ctx); err != nil {
		return dst, err
	}
	defer s.gate.RUnlock()
	if err := ref.CheckRange(off, length); err != nil {
		return dst, err
	}
	if s.versionsOf(vol) != nil {
		return s.viewExtents(vol, ref, off, length, dst)
	}
	c, err := s.lockForRead(ref, vol, off, length)
	if err != nil {
		return dst, err
	}
	if c == nil {
		return backend.AppendExtent(dst, length, true), nil
	}
	defer c.mu.RUnlock()
	if c.withholdsHole(off, length) {
		return dst, ErrUnverified
	}
	return c.extents(off, length, dst), nil
}

// Usage implements backend.Chunks.
func (s *Store) Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error) {
	if err := s.use(ctx); err != nil {
		return 0, err
	}
	defer s.gate.RUnlock()
	var total int64
	for _, ref := range chunks {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		for _, file := range s.files(ref) {
			dir, name := chunkName(file.ID)
			n, err := s.fs.Allocated(s.dir + "/" + dir + "/" + name)
			if err != nil && !disk.NotExist(err) {
				return 0, disk.Error("size of "+ref.ID.String(), err)
			}
			total += n
		}
	}
	return total, nil
}

// ChunkIDs returns the chunks that have a file, in order. A crash while chunks are deleted may
// leave some that no segment refers to.
func (s *Store) ChunkIDs(ctx context.Context) ([]backend.ChunkID, error) {
	if err := s.use(ctx); err != nil {
		return nil, err
	}
	defer s.gate.RUnlock()
	ids := s.index.ids()
	if !s.opts.Layers {
		return ids, nil
	}
	for i, id := range ids {
		ids[i], _ = splitLayerID(id)
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/cpu"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/places"
)

// Store is a directory of chunk files.
type Store struct {
	*common
	scrubber // has the exported methods that work on single blocks

	dir      *directory
	index    *index
	manifest *manifest
	volumes  *volumes
	files    *openFiles
	maps     *placeMaps
	recovery *recovery
	cache    *chunkCache
	marks    *dirtyMarks
	behind   *writeBehind
	shadow   *shadow
	intents  *intentKeeper
	layers   *layers
	flusher  *flusher
	queues   *queues
	inline   *inline
	gate     *gate

	// closedCleanly says that Close has made everything durable.
	closedCleanly bool
}

// common is what all parts of a store share: the options, the counters and what is known of the whole disk.
type common struct {
	opts Options
	log  *slog.Logger
	// frozen says that the store is read-only: see readonly.go.
	frozen atomic.Bool
	// tick measures how long chunks have been idle. The cleaner advances it cleanTicks times in Options.CleanAfter.
	tick     atomic.Uint32
	suspects suspectChunks
	// Every operation writes a counter, but only reads the fields above. The padding keeps them in different cache
	// lines.
	_        cpu.CacheLinePad
	counters counters
}

var _ backend.Chunks = (*Store)(nil)

// Open opens the store in dir, and makes the directory if need be. The caller must Close it.
func Open(fsys disk.FS, dir string, opts Options) (*Store, error) {
	s, space := newStore(fsys, dir, opts.withDefaults())
	failedBefore, err := s.findFiles()
	if err != nil {
		return nil, err
	}
	space.learnRules()
	if err := s.useManifest(); err != nil {
		return nil, err
	}
	if err := s.recoverFiles(failedBefore); err != nil {
		s.Freeze()
		_ = s.closeFiles() // err says more
		return nil, err
	}
	s.intents.start()
	s.behind.start()
	s.queues.start()
	s.flusher.start()
	s.marks.start()
	return s, nil
}

// newStore wires the parts together, without IO. A part uses only parts that are made before it. The exception
// is eviction, for which openFiles and tableCache call the chunkCache back.
func newStore(fsys disk.FS, path string, opts Options) (*Store, *space) {
	common := &common{opts: opts, log: opts.Logger}
	common.frozen.Store(opts.ReadOnly)
	gate, index, volumes := new(gate), newIndex(), &volumes{byID: make(map[backend.VolumeID]*volume)}
	manifest := newManifest(fsys, opts.Manifest, opts.Logger)
	dir := &directory{common: common, fs: fsys, path: path}
	files := &openFiles{common: common, manifest: manifest, dir: dir, opened: clock{slot: ofFiles}}
	pool := places.New(fsys, path+"/"+placesName, places.Options{MaxOpen: max(opts.MaxOpenChunks/4, 4), WithFile: files.withPlacesFile, Logger: opts.Logger})
	files.maps = &placeMaps{common: common, dir: dir, pool: pool, files: files, trimmed: newTrimmedChunks(), removals: make(chan struct{}, 1), held: make(map[backend.ChunkID]heldMap)}
	files.maxOpen.Store(int64(opts.MaxOpenChunks))
	shadow := &shadow{common: common, fs: fsys}
	tables := &tableCache{common: common, files: files, shadow: shadow, loaded: clock{slot: ofTables}}
	syncer := &syncer{common: common, index: index, manifest: manifest, files: files, shadow: shadow, intents: &intentLog{common: common, wake: make(chan struct{}, 1)}}
	recovery := &recovery{common: common, shadow: shadow, tables: tables, syncer: syncer}
	cache := &chunkCache{common: common, shadow: shadow, index: index, manifest: manifest, volumes: volumes, dir: dir, files: files, tables: tables, syncer: syncer, recovery: recovery, inspector: newInspector()}
	files.evict, tables.forget = cache.evict, cache.forget
	space := &space{common: common, dir: dir, recovery: recovery}
	marks := &dirtyMarks{common: common, shadow: shadow, index: index, manifest: manifest, dir: dir, files: files, tables: tables, syncer: syncer, recovery: recovery, cache: cache, space: space}
	behind := &writeBehind{common: common, syncer: syncer}
	writer := &writer{common: common, shadow: shadow, index: index, manifest: manifest, volumes: volumes, tables: tables, syncer: syncer, recovery: recovery, cache: cache, space: space, marks: marks, behind: behind}
	layers := &layers{common: common, index: index, manifest: manifest, volumes: volumes, tables: tables, syncer: syncer, cache: cache, writer: writer}
	flusher := &flusher{common: common, volumes: volumes, syncer: syncer, behind: behind}
	queues := &queues{common: common, index: index, syncer: syncer, cache: cache, writer: writer, layers: layers, small: &smallReads{common: common, layers: layers}}
	inline := &inline{common: common, index: index, volumes: volumes, tables: tables, cache: cache, writer: writer, layers: layers, queues: queues}
	return &Store{
		common: common, dir: dir, index: index, manifest: manifest, volumes: volumes, files: files, maps: files.maps, recovery: recovery,
		cache: cache, marks: marks, behind: behind, shadow: shadow, layers: layers, flusher: flusher, queues: queues, inline: inline, gate: gate,
		intents:  &intentKeeper{intentLog: syncer.intents, fs: fsys, syncer: syncer},
		scrubber: scrubber{common: common, gate: gate, syncer: syncer, recovery: recovery, cache: cache},
	}, space
}

// findFiles fills the index. failedBefore reports a failed writeback from before this start: see syncLeftovers.
func (s *Store) findFiles() (failedBefore bool, err error) {
	found := func(id backend.ChunkID) {
		s.index.expect(id, 0)
		s.layers.foundFile(id)
		if s.opts.Replicated && (s.opts.ReadOnly || s.opts.Inventory == nil) {
			s.index.setUnused(id)
		}
	}
	switch {
	case s.opts.ReadOnly:
		return false, s.dir.scan(found)
	case s.opts.Inventory != nil:
		for _, id := range s.opts.Inventory.ids {
			found(id)
		}
		return false, nil
	}
	if err := s.dir.makeDirs(); err != nil {
		return false, err
	}
	if failedBefore, err = s.dir.syncLeftovers(); err != nil {
		return false, err
	}
	return failedBefore, s.dir.scan(found)
}

// Close implements backend.Chunks. A second Close does nothing.
func (s *Store) Close() error {
	if !s.gate.close() {
		return nil
	}
	s.queues.stop()
	s.behind.stop() // after the write workers, which send to it
	s.flusher.stop()
	s.marks.stop()
	s.intents.stop()
	s.maps.close()
	if err := errors.Join(s.intents.retire(), s.closeFiles()); err != nil {
		return fmt.Errorf("close chunk store: %w", err)
	}
	s.closedCleanly = !s.frozen.Load()
	return nil
}

// closeFiles cleans all chunks unless the store is frozen, and closes all files.
func (s *Store) closeFiles() error {
	err := s.index.eachChunk(context.Background(), s.opts.SyncWorkers, s.marks.closeChunk)
	s.intents.closeRing()
	s.marks.syncManifest()
	s.manifest.close()
	s.shadow.close()
	s.maps.pool.Close()
	return err
}

// gate admits calls until the store is closed.
type gate struct {
	// mu is held shared by each call, and to send to a queue. close holds it exclusively to set closed.
	mu     sync.RWMutex
	closed atomic.Bool
}

// enter reports whether the store is open. If so, it stays open until leave.
func (g *gate) enter() bool {
	g.mu.RLock()
	if g.closed.Load() {
		g.mu.RUnlock()
		return false
	}
	return true
}

func (g *gate) leave() { g.mu.RUnlock() }

// use is enter for a call that has a context.
func (g *gate) use(ctx context.Context) error {
	if err := ctx.Err(); err != nil || g.enter() {
		return err
	}
	return errClosed
}

// close waits for the admitted calls and refuses new calls. It returns false if the gate was closed already.
func (g *gate) close() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.closed.Swap(true)
}

var errClosed = fmt.Errorf("chunk store: %w", backend.ErrClosed)

// Extents implements backend.Chunks.
func (s *Store) Extents(ctx context.Context, vol backend.VolumeID, ref backend.ChunkRef, off, length int64, dst []backend.Extent) ([]backend.Extent, error) {
	if err := s.gate.use(ctx); err != nil {
		return dst, err
	}
	defer s.gate.leave()
	if err := ref.CheckRange(off, length); err != nil {
		return dst, err
	}
	if s.layers.versionsOf(vol) != nil {
		return s.layers.extents(vol, ref, off, length, dst)
	}
	c, err := s.cache.lockForRead(ref, vol, off, length)
	if err != nil {
		return dst, err
	}
	if c == nil {
		return backend.AppendExtent(dst, length, true), nil
	}
	defer c.mu.RUnlock()
	return c.extents(off, length, dst), nil
}

// Usage implements backend.Chunks.
func (s *Store) Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error) {
	if err := s.gate.use(ctx); err != nil {
		return 0, err
	}
	defer s.gate.leave()
	var total int64
	var files []backend.ChunkRef
	for _, ref := range chunks {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		files = s.layers.appendFiles(files[:0], ref)
		for _, file := range files {
			if !s.index.knows(file.ID) {
				continue
			}
			n, err := s.dir.allocated(file.ID)
			if err != nil && !disk.NotExist(err) {
				return 0, disk.Error("size of "+ref.ID.String(), err)
			}
			total += n + s.maps.bytes(s.index, file.ID)
		}
	}
	return total, nil
}

// ChunkIDs returns the chunks that have a file, in order. A crash while chunks are deleted may
// leave some that no segment refers to.
func (s *Store) ChunkIDs(ctx context.Context) ([]backend.ChunkID, error) {
	if err := s.gate.use(ctx); err != nil {
		return nil, err
	}
	defer s.gate.leave()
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

package chunkstore

import (
	"context"
	"hash/crc32"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/places"
)

const (
	placesName = "places"
	// mapRetryPause is the pause before another attempt to read a map.
	mapRetryPause = time.Minute
	// removalsWait lets the removals of a purge share their syncs.
	removalsWait = 100 * time.Millisecond
)

// placeMaps ensures that each chunk file with a map is counted exactly once as a holder of its places (see package
// places), from when the map is first read until the removal of the file is durable. After a start, one goroutine reads
// all maps. Another one syncs directories after removals, so that the places are freed without waiting for a flush.
type placeMaps struct {
	*common
	dir   *directory
	pool  *places.Pool
	files *openFiles

	// mu guards held, and is held while a map is read for the first time. Lock it after the chunk.
	mu   waits.Mutex
	held map[backend.ChunkID]heldMap
	// counting says that some maps may not have been counted as holders yet.
	counting atomic.Bool

	// removedMu guards removed, which has the places of removed files until their subdirectory is synced.
	removedMu sync.Mutex
	removed   [subdirs]places.Map
	// removals wakes syncRemovals when places are added to removed.
	removals chan struct{}
	trimmed  *trimmedChunks

	stop  context.CancelFunc
	tasks sync.WaitGroup
}

// heldMap records that a chunk's map is counted as a holder of its places. The map itself is in memory only while the
// file is open.
type heldMap struct {
	open *places.File
	// count and sum are the number of places and the checksum of a closed file's map. If a map that is read later has
	// another checksum, it is not the one that was counted.
	count, sum uint32
	// holes is the number of trimmed blocks in the map's places, as of the last time that the chunk's table was in
	// memory.
	holes uint32
}

// isClosed reports whether h belongs to a closed file, and stored is the map that was counted for it.
func (h heldMap) isClosed(id backend.ChunkID, stored places.Map) bool {
	h.holes = 0
	return h == closedMap(id, stored)
}

func closedMap(id backend.ChunkID, m places.Map) heldMap {
	return heldMap{count: uint32(m.Count()), sum: crc32.ChecksumIEEE(m.Encode(id))}
}

// Places returns the pool to which a raft log on the same disk may write payloads. Call StartPlaces when that log is
// open.
func (s *Store) Places() *places.Pool { return s.maps.pool }

// StartPlaces must be called once the raft log has registered as a holder of its places. It starts to count the maps.
// From then on, places may be changed, and once all maps are counted, also reused and freed.
func (s *Store) StartPlaces() error {
	m := s.maps
	if err := m.pool.Start(); err != nil {
		return err
	}
	ids := s.index.ids()
	var ctx context.Context
	ctx, m.stop = context.WithCancel(context.Background())
	m.counting.Store(true)
	if len(ids) == 0 { // a new store has places for its very first write
		m.countAll(ctx, nil)
	} else {
		m.tasks.Go(func() { m.countAll(ctx, ids) })
	}
	m.tasks.Go(func() { m.syncRemovals(ctx) })
	m.tasks.Go(func() { m.trimmed.run(ctx, m.pool, s.marks) })
	return nil
}

// countAll registers the maps of all chunks as holders. It retries a file that cannot be read instead of skipping it,
// because that file's places would otherwise be freed.
func (m *placeMaps) countAll(ctx context.Context, ids []backend.ChunkID) {
	for len(ids) > 0 && ctx.Err() == nil {
		if err := m.count(ids[0]); err == nil {
			ids = ids[1:]
		} else {
			m.log.Error("cannot read the map of a chunk: until then, large writes are written twice", "chunk", ids[0], "err", err)
			waits.Sleep(ctx, mapRetryPause)
		}
	}
	if len(ids) == 0 {
		m.counting.Store(false)
		m.pool.Counted(ctx)
	}
}

// count registers the map of one chunk as a holder of its places, unless that has been done.
func (m *placeMaps) count(id backend.ChunkID) error {
	if !m.counting.Load() {
		return nil
	}
	return m.files.withFile(func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		if _, held := m.held[id]; held {
			return nil
		}
		stored, holes, err := m.readClosed(id)
		if stored != nil {
			m.pool.HoldMap(stored)
			h := closedMap(id, stored)
			h.holes = holes
			m.held[id] = h
		}
		if disk.NotExist(err) {
			return nil
		}
		return err
	})
}

// readClosed reads the map from the file of a chunk, without loading the chunk. It returns nil if there is no map, and
// the valid sectors of the map if the file is damaged. It counts the holes in the places only if the file is clean,
// since the table of a dirty one may be outdated.
func (m *placeMaps) readClosed(id backend.ChunkID) (stored places.Map, holes uint32, err error) {
	c := &chunk{id: id}
	if c.file, err = m.dir.fs.Open(m.dir.pathOf(id)); err != nil {
		return nil, 0, err
	}
	defer c.file.Close()
	var head [pageSize]byte
	if err := c.readHead(&head); err != nil {
		return nil, 0, err
	}
	h, err := decodeHeader((*[sectorSize]byte)(head[:]), headerMagic)
	if err == nil && h.mapped {
		c.lay = layoutOf(h.size)
		stored, err = c.readMap()
	}
	if isDamage(err) {
		stored, err = c.salvageMap()
	} else if stored != nil && h.mark == markClean {
		c.table = make(table, c.lay.tableBytes)
		if c.readFile(c.table, tableOff) == nil {
			holes = c.countHoles(func(off int64) bool { return stored[off/places.Size] != 0 })
		}
	}
	return stored, holes, err
}

// countHoles counts the blocks in places that the table says are free. Caller holds mu.
func (c *chunk) countHoles(inPlace func(off int64) bool) (holes uint32) {
	for block := range c.lay.blocks {
		if c.table.entry(block) == 0 && !c.unchecked.has(block) && inPlace(int64(block)*blockSize) {
			holes++
		}
	}
	return holes
}

// noteHoles brings heldMap.holes up to date, if the chunk has its table in memory. Caller holds the chunk's mu.
func (m *placeMaps) noteHoles(c *chunk) {
	if !c.mapped || c.file == nil || c.table == nil {
		return
	}
	holes := c.countHoles(c.mappedFile().InPlace)
	m.mu.Lock()
	defer m.mu.Unlock()
	if h, held := m.held[c.id]; held {
		h.holes = holes
		m.held[c.id] = h
	}
}

// noteTrim is called after a range of a chunk was zeroed or trimmed. If the file now has masks, its header gets format
// 3, so that a release which does not know masks refuses it instead of returning trimmed data. Caller holds mu
// exclusively, and the state is dirty.
func (m *placeMaps) noteTrim(c *chunk) {
	m.trimmed.note(c)
	if c.masked || !c.mapped || !c.mappedFile().Masked() {
		return
	}
	var sector [sectorSize]byte
	header{mark: markDirty, mapped: true, masked: true, chunk: c.id, volume: c.vol.id, size: c.lay.size}.encode(&sector, headerMagic)
	// This program reads the masks whatever the header says, so after an error it is enough that the next trim tries again.
	c.masked = c.writeHead(sector[:]) == nil
}

// salvageMap returns the places in all valid sectors of a damaged file's map. The header may be unreadable, so it tries
// the map's offset for every chunk size. These places stay held until the file is removed, since they may have the only
// copy of the data.
func (c *chunk) salvageMap() (found places.Map, err error) {
	last := int64(0)
	for size := int64(backend.MaxChunkSize); size >= backend.MinChunkSize; size /= 2 {
		off := layoutOf(size).mapOff()
		if off == last {
			continue
		}
		b := make([]byte, places.MapBytes(size))
		if err := c.readFile(b, off); err != nil {
			return nil, err
		}
		found, last = append(found, places.Salvage(b, c.id)...), off
	}
	return found, nil
}

func (c *chunk) readMap() (places.Map, error) {
	b := make([]byte, places.MapBytes(c.lay.size))
	if err := c.readFile(b, c.lay.mapOff()); err != nil {
		return nil, err
	}
	return places.DecodeMap(b, c.id, c.lay.size)
}

// readMapAndMasks reads the map and the masks from the file, installs them in its places.File, and returns the map.
func (c *chunk) readMapAndMasks() (places.Map, error) {
	stored, err := c.readMap()
	if err != nil {
		return nil, err
	}
	b := make([]byte, places.MaskBytes(c.lay.size))
	if err := c.readFile(b, c.lay.mapOff()+places.MapBytes(c.lay.size)); err != nil {
		return nil, err
	}
	masks, err := places.DecodeMasks(b, c.id, c.lay.size)
	if err == nil {
		c.mappedFile().SetMap(stored, masks)
	}
	return stored, err
}

// wrap wraps the file of a chunk in a places.File, which has no map yet.
func (m *placeMaps) wrap(c *chunk, home disk.File) disk.File {
	return m.pool.Wrap(home, places.Layout{Chunk: c.id, MapOff: c.lay.mapOff(), DataOff: c.lay.dataOff, Size: c.lay.size})
}

func (c *chunk) mappedFile() *places.File { return c.file.(*places.File) }

// load reads the map of a file that was just opened, if it has one, and registers it as a holder unless it is one
// already. Caller holds both locks.
func (m *placeMaps) load(c *chunk) error {
	if !c.mapped {
		return nil
	}
	stored, err := c.readMapAndMasks()
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.held[c.id]
	if !was.isClosed(c.id, stored) {
		m.pool.HoldMap(stored)
	}
	m.held[c.id] = heldMap{open: c.mappedFile(), holes: was.holes}
	return nil
}

// begin prepares a chunk for adopting places: it creates the map and allocates its disk space, unless that has been
// done. Caller holds mu exclusively, and the state is dirty.
func (m *placeMaps) begin(c *chunk) error {
	if c.mapped {
		return c.beginMap()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	var sector [sectorSize]byte
	header{mark: markDirty, mapped: true, chunk: c.id, volume: c.vol.id, size: c.lay.size}.encode(&sector, headerMagic)
	if err := c.writeHead(sector[:]); err != nil {
		return err
	}
	if err := c.beginMap(); err != nil {
		return err
	}
	c.mapped, m.held[c.id] = true, heldMap{open: c.mappedFile()}
	return nil
}

func (c *chunk) beginMap() error {
	if err := c.mappedFile().BeginMap(); err != nil {
		return disk.Error("write the map of "+c.id.String(), err)
	}
	return nil
}

// closing is called before the file of a chunk is closed. Caller holds both locks.
func (m *placeMaps) closing(c *chunk) {
	if !c.mapped {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if was := m.held[c.id]; was.open != nil {
		h := closedMap(c.id, was.open.Map())
		h.holes = was.holes
		m.held[c.id] = h
	}
}

func (m *placeMaps) lookup(id backend.ChunkID) (heldMap, bool) {
	_ = m.count(id) // countAll reports it
	m.mu.Lock()
	defer m.mu.Unlock()
	h, held := m.held[id]
	return h, held
}

// bytes returns the disk space that the places of a chunk take.
func (m *placeMaps) bytes(x *index, id backend.ChunkID) int64 {
	if c, _ := x.lookup(id); c != nil {
		c.mu.rLock()
		m.noteHoles(c)
		c.mu.RUnlock()
	}
	h, _ := m.lookup(id)
	if h.open != nil {
		h.count = uint32(h.open.Map().Count())
	}
	return max(int64(h.count)*places.Size-int64(h.holes)*blockSize, 0)
}

// remove removes the file of a chunk. If its map cannot be read, the places stay held until the next start. Caller
// holds both locks.
func (m *placeMaps) remove(c *chunk) error {
	var all places.Map
	if h, held := m.lookup(c.id); h.open != nil {
		all = h.open.Held()
	} else if held {
		err := m.files.withFile(func() (err error) {
			all, _, err = m.readClosed(c.id)
			return err
		})
		if err != nil || !h.isClosed(c.id, all) {
			all = nil
		}
	}
	if err := m.dir.fs.Remove(c.path); err != nil && !disk.NotExist(err) {
		return err
	}
	m.dir.removals[uint8(c.id)].Add(1)
	m.mu.Lock()
	delete(m.held, c.id)
	m.mu.Unlock()
	if places.Planted(places.ReleasedBeforeRemoval) {
		m.pool.ReleaseMap(all)
		return nil
	}
	m.removedMu.Lock()
	defer m.removedMu.Unlock()
	m.removed[uint8(c.id)] = append(m.removed[uint8(c.id)], all...)
	if len(all) > 0 {
		waits.Wake(m.removals)
	}
	return nil
}

func (m *placeMaps) syncRemovals(ctx context.Context) {
	for range waits.Each(ctx, m.removals) {
		if !waits.Sleep(ctx, removalsWait) {
			return
		}
		for i := range m.removed {
			m.removedMu.Lock()
			some := len(m.removed[i]) > 0
			m.removedMu.Unlock()
			if some {
				_ = m.files.syncDir(backend.ChunkID(i)) // the next flush gets the error too
			}
		}
	}
}

// syncDir syncs a subdirectory, and releases the places of the files that were removed from it.
func (m *placeMaps) syncDir(id backend.ChunkID) error {
	pending := &m.removed[uint8(id)]
	m.removedMu.Lock()
	all := *pending
	*pending = nil
	m.removedMu.Unlock()
	dir, _ := chunkName(id)
	err := m.dir.fs.SyncDir(m.dir.path + "/" + dir)
	if err == nil {
		m.pool.ReleaseMap(all)
		return nil
	}
	m.removedMu.Lock()
	defer m.removedMu.Unlock()
	*pending = append(*pending, all...)
	return err
}

// close ends the goroutines. Call it before the chunks are closed.
func (m *placeMaps) close() {
	if m.stop != nil {
		m.stop()
	}
	m.tasks.Wait()
}

package places

import (
	"errors"
	"iter"
	"maps"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Layout says where the file of a chunk has its map and its data.
type Layout struct {
	Chunk                 backend.ChunkID
	MapOff, DataOff, Size int64
}

// File is the file of a chunk, with reads and writes that follow its map. Without a map, it passes all calls to the
// home file. The caller must make one change at a time, and must not read during a change. One SyncData may run
// concurrently with any other call.
type File struct {
	disk.File // home
	pool      *Pool
	lay       Layout
	mapping   atomic.Pointer[mapping]
}

// mapping is the map of an open file, and what the next SyncData has to do (sync.go).
type mapping struct {
	// now is the current map. It is changed only under mu, and read without a lock.
	now []atomic.Uint32

	// mu guards the fields below. It is held while data is copied home, and while hidden data is punched.
	mu waits.Mutex
	// changed says that now differs from the map on the disk. homeFirst says that the home file must be synced before
	// the new map is written, because that map relies on data in it.
	changed, homeFirst bool
	// retired are the places that were removed from now, but that the map on the disk may still name. They are released
	// when the new map is durable.
	retired Map
	// hidden says for each adopted 64 KiB whether the home file may still have older data there, which is to be punched
	// out.
	hidden []bool
	// masks are the masks of the places in now. Only a change of the file modifies them, so reads need no lock.
	masks Masks
	// storedMasks are the masks on the disk. roomForMasks says that their disk space is allocated.
	storedMasks  Masks
	roomForMasks bool
	// allocated says that the disk space of the map is allocated. The chunk's header is no proof of that: a full disk or a
	// power cut can leave a hole where it announces a map. So a stored map counts as allocated only if it has places or
	// masks. Only a change of the file modifies begun.
	allocated bool

	// dirtyMu guards dirty, which has the files of places that this chunk has changed. The value is the file's count of
	// changes up to which SyncData must sync it.
	dirtyMu sync.Mutex
	dirty   map[*file]uint64
}

// Wrap returns a File without a map.
func (p *Pool) Wrap(home disk.File, lay Layout) *File { return &File{File: home, pool: p, lay: lay} }

// SetMap installs the map and the masks that were read from the disk. The caller registers the map as a holder of its
// places.
func (f *File) SetMap(stored Map, masks Masks) {
	m := &mapping{now: make([]atomic.Uint32, len(stored)), hidden: make([]bool, len(stored)), dirty: map[*file]uint64{}}
	for i, p := range stored {
		m.now[i].Store(uint32(p))
	}
	m.masks, m.storedMasks, m.roomForMasks = Masks{}, masks, len(masks) > 0
	m.allocated = stored.Count() > 0 || len(masks) > 0
	maps.Copy(m.masks, masks)
	// A power cut may have come between a map and its masks.
	maps.DeleteFunc(m.masks, func(i int64, _ mask) bool { return stored[i] == 0 })
	f.mapping.Store(m)
}

// BeginMap prepares the file for Adopt. Unless the map is in use already, it writes an empty map and empty masks. That
// allocates their disk space, so SyncData needs none. The present content of the home file becomes durable before a map
// that names a place is written.
func (f *File) BeginMap() error {
	m := f.mapping.Load()
	if m != nil && m.allocated {
		return nil
	}
	if _, err := f.File.WriteAt(zeros[:MapBytes(f.lay.Size)+MaskBytes(f.lay.Size)], f.lay.MapOff); err != nil {
		return err
	}
	if m == nil {
		f.SetMap(make(Map, f.lay.Size/Size), nil)
		m = f.mapping.Load()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.homeFirst, m.roomForMasks, m.allocated = true, true, true
	return nil
}

func (m *mapping) at(i int64) Place { return Place(m.now[i].Load()) }

func (m *mapping) present() Map {
	now := make(Map, len(m.now))
	for i := range now {
		now[i] = m.at(int64(i))
	}
	return now
}

// Map returns the present map. The file must have one.
func (f *File) Map() Map { return f.mapping.Load().present() }

// InPlace says whether the data at off of the chunk is in a place. The file must have a map.
func (f *File) InPlace(off int64) bool { return f.mapping.Load().at(off/Size) != 0 }

// Held returns all places that the file holds, for the caller to release when the removal of the file is durable.
func (f *File) Held() Map {
	m := f.mapping.Load()
	m.mu.Lock()
	defer m.mu.Unlock()
	return append(m.present(), m.retired...)
}

// HasRetired says whether the next SyncData would release places. The file must have a map.
func (f *File) HasRetired() bool {
	m := f.mapping.Load()
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.retired) > 0
}

// Adopt applies a write of the extent by pointing the map to its places, and adds the chunk as their holder. No data
// moves. Call BeginMap first.
func (f *File) Adopt(e Extent) {
	m := f.mapping.Load()
	m.mu.Lock()
	defer m.mu.Unlock()
	f.pool.Hold(e.Run)
	for n := range e.Count {
		i, place := e.Off/Size+int64(n), e.First+Place(n)
		// A replay finds the place in the map already. The crash may have come before the punch.
		m.hidden[i] = m.hidden[i] || m.at(i) == 0 || m.at(i) == place
		f.set(m, i, place)
	}
}

// set points the i-th entry of the map to a place, or home if to is 0, and retires the former place. Caller holds mu,
// and has added the chunk as a holder of the new place.
func (f *File) set(m *mapping, i int64, to Place) {
	if was := Place(m.now[i].Swap(uint32(to))); was != 0 && Planted(ReleasedBeforeMap) {
		f.pool.Release(Run{was, 1})
	} else if was != 0 {
		m.retired = append(m.retired, was)
	}
	delete(m.masks, i)
	m.changed = true
	m.homeFirst = m.homeFirst || to == 0 && !Planted(MapBeforeHome)
}

// piece is the bytes [from, to) of a range. They are at home if place is 0, and otherwise at off in the run that
// begins with place.
type piece struct {
	from, to int64
	place    Place
	off      int64
}

// pieces cuts a range of the file where it changes between home and places, or between runs.
func (f *File) pieces(m *mapping, off, length int64) iter.Seq[piece] {
	placeAt := func(off int64) Place {
		off -= f.lay.DataOff
		if off < 0 || off >= f.lay.Size {
			return 0
		}
		return m.at(off / Size)
	}
	return func(yield func(piece) bool) {
		for from := int64(0); from < length; {
			p := piece{from: from, place: placeAt(off + from), off: (off + from) % Size}
			p.to = from + Size - p.off
			for last := p.place; p.to < length; p.to += Size {
				next := placeAt(off + p.to)
				if last == 0 && next != 0 || last != 0 && (next != last+1 || next.index() == 0) {
					break
				}
				last = next
			}
			p.to = min(p.to, length)
			if !yield(p) {
				return
			}
			from = p.to
		}
	}
}

// ReadAt implements disk.File. A file with a map has no end: what was never written reads as zeros.
func (f *File) ReadAt(b []byte, off int64) (n int, err error) {
	m := f.mapping.Load()
	if m == nil {
		return f.File.ReadAt(b, off)
	}
	for p := range f.pieces(m, off, int64(len(b))) {
		if p.place == 0 {
			err = readOrZeros(f.File, b[p.from:p.to], off+p.from)
		} else {
			err = f.pool.files.read(p.place, b[p.from:p.to], p.off)
		}
		if err != nil {
			return int(p.from), err
		}
	}
	f.applyMasks(m, b, off)
	return len(b), nil
}

// TryReadAt implements disk.File.
func (f *File) TryReadAt(b []byte, off int64) (n int, err error) {
	m := f.mapping.Load()
	if m == nil {
		return f.File.TryReadAt(b, off)
	}
	for p := range f.pieces(m, off, int64(len(b))) {
		err = f.withPiece(p, off, ifOpen, func(in disk.File, at int64) error {
			_, err := in.TryReadAt(b[p.from:p.to], at)
			return err
		})
		if err != nil {
			return 0, err
		}
	}
	f.applyMasks(m, b, off)
	return len(b), nil
}

// placed yields the index of each 64 KiB of the data that a range of the file touches, and that is in a place.
func (f *File) placed(m *mapping, off, length int64) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		end := min(off+length-f.lay.DataOff, f.lay.Size)
		for i := max(off-f.lay.DataOff, 0) / Size; i*Size < end; i++ {
			if m.at(i) != 0 && !yield(i) {
				return
			}
		}
	}
}

func (f *File) mayChange(p Place) bool {
	return f.pool.space.soleHolder(p) || Planted(NamedPlaceChanged)
}

// WriteWouldWait says whether a write of the range would have to read the disk, to open a file, or to free blocks.
func (f *File) WriteWouldWait(off, length int64) bool {
	m := f.mapping.Load()
	if m == nil {
		return false
	}
	for i := range f.placed(m, off, length) {
		in, err := f.pool.files.use(m.at(i).file(), ifOpen)
		if err != nil {
			return true
		}
		in.done()
		if !f.mayChange(m.at(i)) || m.masks[i] != (mask{}) {
			return true
		}
	}
	return false
}

// WriteAt implements disk.File.
func (f *File) WriteAt(b []byte, off int64) (n int, err error) {
	m := f.mapping.Load()
	if m == nil {
		return f.File.WriteAt(b, off)
	}
	for i := range f.placed(m, off, int64(len(b))) {
		if f.mayChange(m.at(i)) {
			err = f.unmask(m, i)
		} else {
			err = f.moveHome(m, i, b, off)
		}
		if err != nil {
			return 0, err
		}
	}
	for p := range f.pieces(m, off, int64(len(b))) {
		if p.place == 0 {
			n, err = f.File.WriteAt(b[p.from:p.to], off+p.from)
		} else {
			n, err = f.writeInPlace(m, p, b[p.from:p.to])
		}
		if err != nil {
			return int(p.from) + n, err
		}
	}
	return len(b), nil
}

// WriteDirect implements disk.File.
func (f *File) WriteDirect(b []byte, off int64) (int, error) { return f.WriteAt(b, off) }

func (f *File) writeInPlace(m *mapping, p piece, b []byte) (int, error) {
	to, err := f.pool.files.use(p.place.file(), orCreate)
	if err != nil {
		return 0, err
	}
	defer to.done()
	n, err := to.WriteAt(b, p.place.offset()+p.off)
	m.noteChanges(to, uint64(len(b)+blockSize-1)/blockSize)
	return n, err
}

// noteChanges records that a number of blocks were changed in a file of places, so that the next SyncData syncs that
// file.
func (m *mapping) noteChanges(in *file, blocks uint64) {
	changes := in.changes.Add(blocks)
	m.dirtyMu.Lock()
	defer m.dirtyMu.Unlock()
	m.dirty[in] = changes
}

var placeBufs = sync.Pool{New: func() any { return new([Size]byte) }}

// moveHome copies the i-th 64 KiB from its place into the home file, and applies the part of a write of b at off that
// falls into it. It does not read the bytes that the write replaces, so a write can repair a bad sector.
func (f *File) moveHome(m *mapping, i int64, b []byte, off int64) error {
	buf := placeBufs.Get().(*[Size]byte)
	defer placeBufs.Put(buf)
	home := f.lay.DataOff + i*Size
	from, to := f.partOf(i, off, int64(len(b)))
	if err := f.pool.files.read(m.at(i), buf[:from], 0); err != nil {
		return err
	}
	if err := f.pool.files.read(m.at(i), buf[to:], to); err != nil {
		return err
	}
	m.masks[i].apply(buf[:], 0)
	copy(buf[from:to], b[home+from-off:])
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hidden[i] = true // if the write fails half-way
	if _, err := f.File.WriteAt(buf[:], home); err != nil {
		return err
	}
	for first, end := range m.masks[i].ranges() {
		for block := (first + blockSize - 1) / blockSize * blockSize; block+blockSize <= end; block += blockSize {
			if block+blockSize <= from || block >= to {
				_ = f.File.PunchHole(home+block, blockSize) // a failure only wastes space
			}
		}
	}
	f.set(m, i, 0)
	f.pool.copied.Add(1)
	return nil
}

var zeros [Size]byte

// PunchHole implements disk.File. It copies no data, so it needs no space.
func (f *File) PunchHole(off, length int64) error {
	m := f.mapping.Load()
	if m == nil {
		return f.File.PunchHole(off, length)
	}
	if err := f.File.PunchHole(off, length); err != nil && !cannotPunch(err) {
		return err
	} else if err != nil {
		return f.punchPlacesOnly(m, off, length, err)
	}
	for i := range f.placed(m, off, length) {
		from, to := f.partOf(i, off, length)
		if to-from == Size {
			m.mu.Lock()
			f.set(m, i, 0)
			m.mu.Unlock()
		} else if err := f.trimPart(m, i, from, to); err != nil {
			return err
		}
	}
	return nil
}

// punchPlacesOnly is PunchHole for when the home file cannot be punched, with reason as the error. The home file may
// have older data there, so the places stay in the map and are only trimmed. It returns reason if a part of the range
// is at home.
func (f *File) punchPlacesOnly(m *mapping, off, length int64, reason error) error {
	for i := range f.placed(m, off, length) {
		from, to := f.partOf(i, off, length)
		if err := f.trimPart(m, i, from, to); err != nil {
			return err
		}
	}
	for p := range f.pieces(m, off, length) {
		if p.place == 0 {
			return reason
		}
	}
	return nil
}

// partOf returns which bytes of the i-th 64 KiB of the data a range of the file covers.
func (f *File) partOf(i, off, length int64) (from, to int64) {
	home := f.lay.DataOff + i*Size
	return max(off-home, 0), min(off+length-home, Size)
}

// cannotPunch reports whether err means that the file system does not support holes, or has no space for the metadata
// of another one.
func cannotPunch(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.ENOSPC)
}

// WritesInPlace implements disk.File.
func (f *File) WritesInPlace(off, length int64) bool {
	return f.mapping.Load() == nil && f.File.WritesInPlace(off, length)
}

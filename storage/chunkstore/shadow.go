package chunkstore

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// When the process is killed, the page cache keeps the new data of a chunk, but the new checksums are lost with the
// heap. Recomputing all of them would turn damage into valid data. So each table page that differs from the chunk's
// file has a copy in the shadow: a file that is mapped into memory, and never synced. Each copy also names the blocks
// that are being changed. After a kill, only those get a new checksum. That costs a write a few stores to memory, and
// no system call.
//
// The shadow is valid only as long as the page cache lasts: for one boot and one mount. Each new shadow has a random
// token. The shadow "follows" a chunk if the chunk's age sector has that token, which means that all changes since the
// dirty mark were recorded in it. A chunkserver uses no shadow, because a kill also loses the maps of its places.
//
// The file consists of extents of extentPages pages. The first page of an extent has one slotHead for each of its
// pages, and the other pages are the slots for the copies. The first slotHead of the file identifies the shadow: its
// field chunk has a hash of disk.FS.CacheID, and its field age the token. No other machine reads the file, so it has
// the machine's byte order.
const (
	extentPages = 16
	extentBytes = extentPages * pageSize
	// spareSlots is how many slots are kept free, so that changes have one even when the file cannot grow.
	spareSlots = 8
)

// slotHead says which page of which table a slot has.
type slotHead struct {
	// age is the age of the chunk's file, or 0 in a free slot. It is stored last, which makes the slot valid.
	age   atomic.Uint64
	chunk backend.ChunkID
	page  uint32
	// changing has the index of the first entry that is being changed in its upper 16 bits, and the number of such
	// entries in its lower 16 bits.
	changing atomic.Uint32
}

// shadowSlot is the copy of one table page.
type shadowSlot struct {
	*slotHead
	entries table
}

// shadow owns the file and its slots. Without Options.Shadow, or after void, its token is 0 and it does nothing.
type shadow struct {
	*common
	fs    disk.FS
	token atomic.Uint64
	// scarce says that the file cannot grow for lack of disk space, so chunks free their slots after each change.
	scarce atomic.Bool

	mu      sync.Mutex // guards all below
	file    disk.File
	extents []disk.Mapping
	free    []shadowSlot
	// left has the slots that an earlier process has left, by chunk, until that chunk is loaded.
	left map[backend.ChunkID][]shadowSlot
}

// open uses the shadow of the last process if that is valid, and otherwise makes a new one. If that fails, the store
// works without one. lostWrites says that the kernel has failed to write some of the page cache.
func (s *shadow) open(lostWrites bool) {
	if s.opts.Shadow == "" {
		return
	}
	defer s.recoverFault(debug.SetPanicOnFault(true))
	if !lostWrites && s.resume() {
		return
	}
	s.close()
	if s.frozen.Load() {
		return
	}
	if err := s.create(); err != nil {
		s.disable(err)
	}
}

// resume opens the existing file, and reports whether it is valid: it was made during this boot and mount.
func (s *shadow) resume() bool {
	var err error
	s.file, err = s.fs.Open(s.opts.Shadow)
	if err != nil {
		s.file = nil
		return false
	}
	s.left = map[backend.ChunkID][]shadowSlot{}
	for {
		var last [1]byte
		n, err := s.file.ReadAt(last[:], int64(len(s.extents)+1)*extentBytes-1)
		if n == 0 && errors.Is(err, io.EOF) {
			break
		}
		if n == 0 || s.mapExtent() != nil {
			return false
		}
	}
	key, known := s.key()
	if len(s.extents) == 0 || !known || headOf(s.extents[0], 0).chunk != key {
		return false
	}
	s.token.Store(headOf(s.extents[0], 0).age.Load())
	return s.token.Load() != 0
}

func (s *shadow) create() (err error) {
	if err := s.fs.Remove(s.opts.Shadow); err != nil && !disk.NotExist(err) {
		return err
	}
	s.file, err = s.fs.Create(s.opts.Shadow)
	if err != nil {
		s.file = nil
		return err
	}
	key, known := s.key()
	if !known {
		return errors.New("the file system does not show when it was mounted")
	}
	if err := s.grow(); err != nil {
		return err
	}
	s.token.Store(rand.Uint64() | 1)
	head := headOf(s.extents[0], 0)
	head.chunk = key
	head.age.Store(s.token.Load())
	return nil
}

func (s *shadow) key() (_ backend.ChunkID, known bool) {
	id := s.fs.CacheID(s.opts.Shadow)
	return backend.ChunkID(xxhash.Sum64String(id)), id != ""
}

func headOf(extent disk.Mapping, page int) *slotHead {
	return &(*[extentPages]slotHead)(unsafe.Pointer(&extent.Bytes[0]))[page]
}

// grow adds an extent. It fills the extent with zeros first, so that a store into the mapping needs no new disk space.
func (s *shadow) grow() error {
	if _, err := s.file.WriteAt(zeros[:extentBytes], int64(len(s.extents))*extentBytes); err != nil {
		return err
	}
	return s.mapExtent()
}

// mapExtent maps the next extent, and sorts its slots into free and left.
func (s *shadow) mapExtent() error {
	extent, err := s.file.Mmap(int64(len(s.extents))*extentBytes, extentBytes)
	if err != nil {
		return err
	}
	s.extents = append(s.extents, extent)
	for page := 1; page < extentPages; page++ {
		one := shadowSlot{headOf(extent, page), extent.Bytes[page*pageSize:][:pageSize]}
		if one.age.Load() == 0 {
			s.free = append(s.free, one)
		} else {
			s.left[one.chunk] = append(s.left[one.chunk], one)
		}
	}
	return nil
}

// recoverFault recovers from a fault in the mapping, and voids the shadow. Every function that touches the mapping must
// defer it, with the result of debug.SetPanicOnFault(true). An access faults if the disk cannot read the page, is
// read-only, or is full and copies on write.
func (s *shadow) recoverFault(panicOnFault bool) {
	debug.SetPanicOnFault(panicOnFault)
	p := recover()
	if _, fault := p.(interface{ Addr() uintptr }); fault {
		s.disable(errors.New("its mapping has faulted"))
	} else if p != nil {
		panic(p)
	}
}

// disable disables and deletes the shadow, because it may no longer match the page cache. A kill then has the same effect
// on checksums as a power cut.
func (s *shadow) disable(cause error) {
	if s.opts.Shadow == "" {
		return
	}
	s.token.Store(0)
	if err := s.fs.Remove(s.opts.Shadow); !disk.NotExist(err) {
		s.log.Warn("until the next start, a kill of this process has the effect of a power cut on checksums", "file", s.opts.Shadow, "err", errors.Join(cause, err))
	}
}

// close unmaps the file. No chunk may have a slot.
func (s *shadow) close() {
	for _, extent := range s.extents {
		_ = extent.Unmap() // it fails only for a range that is not mapped
	}
	if s.file != nil {
		_ = s.file.Close() // nothing in it has to be durable
	}
	s.file, s.extents, s.free, s.left = nil, nil, nil, nil
}

// take returns a free slot.
func (s *shadow) take() (shadowSlot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.free) <= spareSlots {
		allowed := s.opts.Reserve == nil || s.opts.Reserve.Allow(extentBytes)
		var err error
		if allowed || len(s.free) == 0 {
			err = s.grow()
		}
		s.scarce.Store(!allowed || err != nil)
		if len(s.free) == 0 {
			return shadowSlot{}, fmt.Errorf("it cannot grow: %w", err)
		}
	} else if s.scarce.Load() {
		s.scarce.Store(false)
	}
	one := s.free[len(s.free)-1]
	s.free = s.free[:len(s.free)-1]
	return one, nil
}

// put frees slots. It skips those with a nil slotHead.
func (s *shadow) put(slots []shadowSlot) {
	if len(slots) == 0 || s.token.Load() == 0 || s.frozen.Load() {
		return
	}
	defer s.recoverFault(debug.SetPanicOnFault(true))
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range slots {
		if one.slotHead != nil {
			one.age.Store(0)
			s.free = append(s.free, one)
		}
	}
}

// follows reports whether the changes of c are recorded in the shadow. Caller holds mu.
func (s *shadow) follows(c *chunk) bool { return c.token != 0 && c.token == s.token.Load() }

// copyPage gives a table page a slot, unless it has one, and reports whether that has succeeded.
func (s *shadow) copyPage(c *chunk, page int) bool {
	if c.slots == nil {
		c.slots = make([]shadowSlot, c.lay.tablePages())
	}
	if c.slots[page].slotHead != nil {
		return true
	}
	one, err := s.take()
	if err != nil {
		s.disable(err)
		return false
	}
	copy(one.entries, c.table.pages(page, page+1))
	one.chunk, one.page = c.id, uint32(page)
	one.changing.Store(0)
	one.age.Store(c.age)
	c.slots[page] = one
	return true
}

// entriesIn returns which entries of a page are among those of the blocks from first to last.
func entriesIn(page, first, last int) (from, to int) {
	base := page * entriesPerPage
	return max(first-base, 0), min(last+1-base, entriesPerPage)
}

// beginChange records that the blocks from first to last are about to change. Caller holds mu exclusively until
// endChange.
func (s *shadow) beginChange(c *chunk, first, last int) {
	if !s.follows(c) {
		return
	}
	defer s.recoverFault(debug.SetPanicOnFault(true))
	for page := first / entriesPerPage; page <= last/entriesPerPage && s.copyPage(c, page); page++ {
		from, to := entriesIn(page, first, last)
		c.slots[page].changing.Store(uint32(from<<16 | (to - from)))
	}
}

// endChange copies the new entries of these blocks from the table to the shadow, and records that the change is over.
func (s *shadow) endChange(c *chunk, first, last int) {
	if !s.follows(c) {
		return
	}
	defer s.recoverFault(debug.SetPanicOnFault(true))
	for page := first / entriesPerPage; page <= last/entriesPerPage; page++ {
		from, to := entriesIn(page, first, last)
		copy(c.slots[page].entries[from*entrySize:], c.table.pages(page, page+1)[from*entrySize:to*entrySize])
		c.slots[page].changing.Store(0)
	}
}

// release frees the slots of a chunk whose file has its whole table, or is gone. Caller holds both locks.
func (s *shadow) release(c *chunk) {
	s.put(c.slots)
	c.slots = nil
}

// copyDirtyPages copies the dirty table pages of a chunk that the shadow does not follow yet. It returns the token for
// the chunk's age sector, or 0 if it fails. Caller holds both locks.
func (s *shadow) copyDirtyPages(c *chunk) (token uint64) {
	if s.token.Load() == 0 {
		return 0
	}
	defer s.recoverFault(debug.SetPanicOnFault(true))
	for page := range c.lay.tablePages() {
		if c.dirtyPages&(1<<page) != 0 && !s.copyPage(c, page) {
			return 0
		}
	}
	return s.token.Load()
}

// restoreEntries restores the table entries that an earlier process had in memory, for a chunk that is being loaded. It reports
// whether the shadow has followed the chunk. If so, only the blocks that were being changed are unchecked. Caller holds
// both locks.
func (s *shadow) restoreEntries(c *chunk) (known bool) {
	if !s.follows(c) {
		return false
	}
	defer s.recoverFault(debug.SetPanicOnFault(true))
	s.mu.Lock()
	slots := s.left[c.id]
	s.mu.Unlock()
	for _, one := range slots {
		if one.age.Load() != c.age || one.page >= uint32(c.lay.tablePages()) {
			continue
		}
		base, changing := int(one.page)*entriesPerPage, int(one.changing.Load())
		for i := range min(entriesPerPage, c.lay.blocks-base) {
			c.setEntry(base+i, one.entries.entry(i))
			if from := changing >> 16; from <= i && i < from+changing&0xffff {
				c.unchecked.add(base+i, c.lay.blocks)
			}
		}
	}
	return true
}

// forget frees the slots that an earlier process has left of a chunk, once its file has their entries or is gone.
func (s *shadow) forget(id backend.ChunkID) {
	s.mu.Lock()
	slots := s.left[id]
	if !s.frozen.Load() {
		delete(s.left, id)
	}
	s.mu.Unlock()
	s.put(slots)
}

package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/places"
)

// maxInspections is how many files are inspected at the same time, by all replicas together.
const maxInspections = 4

// inspector finds the chunks whose files are missing, cut short or old, and reads no data for that. It relies on the
// table in the file, which a store with Options.Replicated writes at every flush.
type inspector struct {
	// turns has a token for each inspection under way.
	turns chan struct{}

	// mu guards found, which has what was wrong with files when they were first loaded. A write may make a file as long
	// as it should be, so that would not be seen later.
	mu    sync.Mutex
	found map[backend.ChunkID]error
}

func newInspector() *inspector {
	return &inspector{turns: make(chan struct{}, maxInspections), found: map[backend.ChunkID]error{}}
}

// Inspect says whether the store has all files of a chunk: its own, and those of its places. It reads the header, the
// table and the map, but no data. It returns backend.ErrChecksum if something is damaged, missing, cut short or older
// than Expect has said. A power cut can make a file look so too, until the log is replayed: Damaged and Unverified
// then say which blocks are wrong. It is for stores with Options.Replicated, once after Open.
func (s *Store) Inspect(ctx context.Context, ref backend.ChunkRef) error {
	if err := ref.CheckRange(0, 0); err != nil {
		return err
	}
	in := s.cache.inspector
	select {
	case in.turns <- struct{}{}:
		defer func() { <-in.turns }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := s.gate.use(ctx); err != nil {
		return err
	}
	defer s.gate.leave()
	var err error
	if !s.cache.isLoaded(ref.ID) {
		err = s.cache.inspectClosed(ref)
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	err = errors.Join(in.found[ref.ID], err)
	delete(in.found, ref.ID)
	return err
}

// isLoaded waits for a load that is under way.
func (cc *chunkCache) isLoaded(id backend.ChunkID) bool {
	c, _ := cc.index.lookup(id)
	if c == nil {
		return false
	}
	c.mu.rLock()
	defer c.mu.RUnlock()
	return !c.gone
}

// inspectLoaded inspects a chunk that is in memory for the first time, before anything changes it. Caller holds both
// locks.
func (cc *chunkCache) inspectLoaded(c *chunk) {
	if c.state == stateAbsent {
		return
	}
	if err := c.checkExtent(); err != nil {
		cc.inspector.mu.Lock()
		defer cc.inspector.mu.Unlock()
		cc.inspector.found[c.id] = err
	}
}

// inspectClosed does not load the chunk, because the store would then read all of a dirty one.
func (cc *chunkCache) inspectClosed(ref backend.ChunkRef) error {
	want, hasFile := cc.index.age(ref.ID)
	if !hasFile {
		return nil
	}
	c := cc.newChunk(ref, nil)
	if err := cc.files.openFile(c); err != nil {
		return err
	}
	defer c.file.Close()
	var head [pageSize]byte
	if err := c.readHead(&head); err != nil || want == 0 && isZero(head[:sectorSize]) {
		return err // nothing relies on a file that was never flushed
	}
	h, err := cc.checkHead(c, &head, want)
	if err != nil {
		return err
	}
	c.table = make(table, c.lay.tableBytes)
	if err := c.readFile(c.table, tableOff); err != nil {
		return err
	}
	if h.mark == markClean && c.table.sum() != h.tableSum {
		return fmt.Errorf("%w: the table of %v does not match its header", backend.ErrChecksum, c.id)
	}
	c.mapped = h.mapped
	if c.mapped {
		if _, err := c.readMapAndMasks(); err != nil {
			return err
		}
	}
	if h.masked {
		cc.files.maps.trimmed.add(c.id, trimmedChunk{h.size, h.volume})
	}
	return c.checkExtent()
}

// checkExtent checks that the files reach as far as the data that the table and the map know of.
func (c *chunk) checkExtent() error {
	if c.mapped {
		if missing, err := c.mappedFile().CheckPlaces(); err != nil {
			c.keepSums(missing)
			return err
		}
	}
	for block := c.lay.blocks - 1; block >= 0; block-- {
		off := int64(block) * blockSize
		if sum := c.table.entry(block); sum == 0 || sum == zeroBlockSum || c.mapped && c.mappedFile().InPlace(off) {
			continue
		}
		// A write of a part of the block may have ended the file inside it.
		buf := blockBufs.Get().(*blockBuf)
		defer blockBufs.Put(buf)
		n, err := c.mappedFile().File.ReadAt(buf[:], c.lay.dataOff+off)
		if n < blockSize && err != io.EOF {
			return disk.Error("read "+c.id.String(), err)
		}
		clear(buf[n:])
		if n < blockSize && entryOf(buf[:], c.upper) != c.table.entry(block) {
			return fmt.Errorf("%w: file %s of %v ends before its block %d does", backend.ErrChecksum, c.path, c.id, block)
		}
		return nil
	}
	return nil
}

// keepSums exempts the places at these offsets from the check after a crash. No crash removes a place, so its blocks
// are damaged, and must not get the checksum of the zeros that are read instead.
func (c *chunk) keepSums(missing []int64) {
	for _, off := range missing {
		for first, last := blocksOf(off, places.Size); first <= last; first++ {
			c.unchecked.remove(first)
		}
	}
}

// reaches says whether the file has at least so many bytes. It must not have its map yet.
func (c *chunk) reaches(size int64) (bool, error) {
	var last [1]byte
	n, err := c.file.ReadAt(last[:], size-1)
	if n == 0 && err != io.EOF {
		return false, disk.Error("read "+c.id.String(), err)
	}
	return n > 0, nil
}

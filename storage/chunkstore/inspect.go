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

// inspector finds the chunks whose files are missing, cut short or outdated, so that a replica can repair them at its
// start instead of at the next scrub. For each chunk it reads the header, the table, the map and at most one block.
// Other damage is left to reads and to the scrub. It relies on the table in the file, which a store with
// Options.Replicated writes at every flush.
type inspector struct {
	// running has a token for each inspection under way.
	running chan struct{}

	// mu guards found, which has the defects of files as they were when first loaded. They must be recorded then,
	// because a later write may extend a truncated file to its expected length.
	mu    sync.Mutex
	found map[backend.ChunkID]error
}

func newInspector() *inspector {
	return &inspector{running: make(chan struct{}, maxInspections), found: map[backend.ChunkID]error{}}
}

// Inspect checks that the store has all files of a chunk: its own, and those of its places. It returns
// backend.ErrChecksum if one is damaged, missing, cut short, or has a lower age than Expect requires. A power cut can
// have the same effect until the log is replayed; after that, Damaged and Unverified report which blocks are wrong.
// Call it once for each chunk after Open, and only in a store with Options.Replicated.
func (s *Store) Inspect(ctx context.Context, ref backend.ChunkRef) error {
	if err := ref.CheckRange(0, 0); err != nil {
		return err
	}
	in := s.cache.inspector
	select {
	case in.running <- struct{}{}:
		defer func() { <-in.running }()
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

// isLoaded reports whether a chunk is in memory. If the chunk is being loaded, it waits for the outcome.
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

// inspectClosed inspects a chunk that is not in memory. It does not load the chunk, because recovery would then read
// all data of a dirty one.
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

// checkExtent checks that the files are long enough for all the data that the table and the map refer to.
func (c *chunk) checkExtent() error {
	if c.mapped {
		if missing, err := c.mappedFile().CheckPlaces(); err != nil {
			c.exemptMissingPlaces(missing)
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

// exemptMissingPlaces exempts the missing places at these offsets from the check after a crash. A crash never removes a place, so
// their blocks are damaged, and must not get the checksum of the zeros that reads return instead.
func (c *chunk) exemptMissingPlaces(missing []int64) {
	for _, off := range missing {
		for first, last := blocksOf(off, places.Size); first <= last; first++ {
			c.unchecked.remove(first)
		}
	}
}

// hasLength reports whether the file has at least size bytes. Call it before the map is loaded, because a file with a map
// has no end.
func (c *chunk) hasLength(size int64) (bool, error) {
	var last [1]byte
	n, err := c.file.ReadAt(last[:], size-1)
	if n == 0 && err != io.EOF {
		return false, disk.Error("read "+c.id.String(), err)
	}
	return n > 0, nil
}

package volume

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// maxOwnedMaps bounds the maps of an open clone: 5 MiB for 128 GiB, with chunks of 16 MiB.
const maxOwnedMaps = 8192

// ownedBlocks knows which blocks a clone owns: those that it has changed or filled from its source. It is only a cache
// of what the layers of the chunks record, so it needs no saving, and a crash loses nothing. A block stays owned until
// a rollback.
type ownedBlocks struct {
	*common
	segments  *segmentMap
	walker    *walker
	submitOwn ownSubmitter

	mu   sync.Mutex // guards maps, and their bits
	maps map[backend.ChunkID]*ownedMap
}

// ownedMap has a bit for each block of a chunk that is known to be owned.
type ownedMap struct {
	bits []uint64
	// complete says that the blocks without a bit are not owned. It is never set for a follower, which does not see the
	// owner's changes.
	complete atomic.Bool
	// loading is a lock that is held while the backend is asked. It is a channel, because waiting for a sync.Mutex
	// would stop the virtual time of tests.
	loading chan struct{}
}

func (m *ownedMap) set(off, end int64) {
	for block := off / blockSize; block*blockSize < end; block++ {
		m.bits[block/64] |= 1 << (block % 64)
	}
}

// run says whether the block at off is owned, and up to where that is so, at most end.
func (m *ownedMap) run(off, end int64) (to int64, owned bool) {
	has := func(off int64) bool { return m.bits[off/blockSize/64]&(1<<(off/blockSize%64)) != 0 }
	owned = has(off)
	for to = roundDown(off) + blockSize; to < end && has(to) == owned; {
		to += blockSize
	}
	return min(to, end), owned
}

// is reports whether the bits of all blocks in p equal want.
func (m *ownedMap) is(p place, want bool) bool {
	to, owned := m.run(p.ChunkOff, p.ChunkOff+p.Len)
	return owned == want && to == p.ChunkOff+p.Len
}

// mapLocked returns the map of a chunk. To make a new one, it may evict another.
func (o *ownedBlocks) mapLocked(chunk backend.ChunkRef) *ownedMap {
	if m := o.maps[chunk.ID]; m != nil {
		return m
	}
	if o.maps == nil {
		o.maps = make(map[backend.ChunkID]*ownedMap)
	}
	for id := range o.maps {
		if len(o.maps) < maxOwnedMaps {
			break
		}
		delete(o.maps, id)
	}
	m := &ownedMap{loading: make(chan struct{}, 1), bits: make([]uint64, (chunk.Size/blockSize+63)/64)}
	o.maps[chunk.ID] = m
	return m
}

// forgetOwned drops what is known of the blocks of a clone, after a rollback. c may be nil.
func (c *clone) forgetOwned() {
	if c != nil {
		c.owned.mu.Lock()
		defer c.owned.mu.Unlock()
		clear(c.owned.maps)
	}
}

// all says whether a range is known to be owned.
func (o *ownedBlocks) all(off, end int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for off < end {
		p := locate(o.geometry, off, end)
		segment := o.segments.get(p.Segment)
		if segment == nil {
			return false
		}
		if m := o.maps[segment.Chunks[p.Chunk].ID]; m == nil || !m.is(p, true) {
			return false
		}
		off += p.Len
	}
	return true
}

// none reports whether it is known that no block in p is owned.
func (o *ownedBlocks) none(chunk backend.ChunkRef, p place) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	m := o.maps[chunk.ID]
	return m != nil && m.complete.Load() && m.is(p, false)
}

// add marks the blocks of a completed change as owned. It must be called before the change is acknowledged.
func (o *ownedBlocks) add(off, end int64) {
	for places := make([]place, 0, 1); off < end; {
		places, off = locateSpan(o.geometry, off, end, places[:0])
		segment := o.segments.get(places[0].Segment)
		if segment == nil {
			off = max(off, o.segments.holeEnd(places[0].Segment, end))
			continue
		}
		o.mu.Lock()
		for _, p := range places {
			o.mapLocked(segment.Chunks[p.Chunk]).set(p.ChunkOff, p.ChunkOff+p.Len)
		}
		o.mu.Unlock()
	}
}

// runs returns the extents of a range, in which a hole stands for blocks that are not owned. It waits as long as r may.
func (o *ownedBlocks) runs(r *Request, off, end int64) (runs []backend.Extent, err error) {
	wanted := func() bool { return o.waitsTooLong(r, question{topic: topicSegment}) == nil }
	for off < end && err == nil {
		p := locate(o.geometry, off, end)
		segment := o.segments.get(p.Segment)
		if segment == nil && (o.follows || o.partial) {
			err = o.retryMeta(wanted, func() (err error) {
				segment, err = o.segments.lookUp(o.ctx, question{topicSegment, p.Segment})
				return err
			})
		}
		if segment == nil {
			runs = backend.AppendExtent(runs, p.Len, true)
		} else {
			runs, err = o.chunkRuns(cmp.Or(r.Wanted, o.ctx), segment.Chunks[p.Chunk], p, runs)
		}
		off += p.Len
	}
	return runs, err
}

// chunkRuns is runs for the range p of one chunk, and appends to dst.
func (o *ownedBlocks) chunkRuns(ctx context.Context, chunk backend.ChunkRef, p place, dst []backend.Extent) ([]backend.Extent, error) {
	o.mu.Lock()
	m := o.mapLocked(chunk)
	o.mu.Unlock()
	if err := o.load(ctx, chunk, m); err != nil {
		return dst, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for off, end := p.ChunkOff, p.ChunkOff+p.Len; off < end; {
		to, owned := m.run(off, end)
		dst, off = backend.AppendExtent(dst, to-off, !owned), to
	}
	return dst, nil
}

// load adds to m the blocks that the backend lists as changed. A change that the list misses completes later, and then
// sets its own bits in m.
func (o *ownedBlocks) load(ctx context.Context, chunk backend.ChunkRef, m *ownedMap) error {
	if !o.follows {
		m.loading <- struct{}{}
		defer func() { <-m.loading }()
	}
	if m.complete.Load() {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(o.ctx, cancel)()
	changes, err := o.walker.chunkChanges(ctx, chunk, 0)
	if err == nil && o.follows {
		// Check the epoch: under a later one the clone may be flat, and its changes no longer in layers.
		answer := make(completions, 1)
		o.submitOwn(ctx, backend.OpRead, chunk, answer)
		err = (<-answer).Err
	}
	if err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for off, end := range rangesOf(changes, 0, false) {
		m.set(off, end)
	}
	m.complete.Store(!o.follows)
	return nil
}

package chunkstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
)

// indexShards is a power of two, and large enough that two lookups rarely need the same shard.
const indexShards = 64

// index lists all chunks that have a file, and all that are in memory. So an access to a chunk without a file needs no
// system call.
type index struct {
	shards [indexShards]indexShard
	// count is the number of entries in the files of all shards.
	count atomic.Int64
}

type indexShard struct {
	// mu guards all fields. Never held across IO.
	mu sync.RWMutex
	// files maps each chunk file to its age, or to 0 if that is unknown. It includes files that should exist but are
	// missing: see Expect.
	files map[backend.ChunkID]uint64
	// unused has the files that Open has found, until they are first used.
	unused map[backend.ChunkID]struct{}
	// chunks are those in memory.
	chunks map[backend.ChunkID]*chunk
}

func newIndex() *index {
	x := &index{}
	for i := range x.shards {
		x.shards[i].files = make(map[backend.ChunkID]uint64)
		x.shards[i].unused = make(map[backend.ChunkID]struct{})
		x.shards[i].chunks = make(map[backend.ChunkID]*chunk)
	}
	return x
}

// hashChunk spreads consecutive ids over shards and writers.
func hashChunk(id backend.ChunkID) uint32 { return uint32((uint64(id) * 0x9e3779b97f4a7c15) >> 32) }

func (x *index) shard(id backend.ChunkID) *indexShard {
	return &x.shards[hashChunk(id)%indexShards]
}

// lookup returns the chunk in memory, or nil and whether it has a file.
func (x *index) lookup(id backend.ChunkID) (c *chunk, hasFile bool) {
	sh := x.shard(id)
	sh.mu.RLock()
	c = sh.chunks[id]
	if c == nil {
		_, hasFile = sh.files[id]
	}
	sh.mu.RUnlock()
	return c, hasFile
}

// knows says whether a chunk has a file, or is in memory.
func (x *index) knows(id backend.ChunkID) bool {
	c, hasFile := x.lookup(id)
	return c != nil || hasFile
}

// insert adds c to the chunks in memory, unless there is one with its id. It returns the one in
// memory, and whether the chunk has a file.
func (x *index) insert(c *chunk) (in *chunk, hasFile bool) {
	sh := x.shard(c.id)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	_, hasFile = sh.files[c.id]
	if other := sh.chunks[c.id]; other != nil {
		return other, hasFile
	}
	sh.chunks[c.id] = c
	delete(sh.unused, c.id)
	return c, hasFile
}

// setUnused records a file that Open has found.
func (x *index) setUnused(id backend.ChunkID) {
	sh := x.shard(id)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.unused[id] = struct{}{}
}

// isUnused says whether a chunk has not been in memory since setUnused.
func (x *index) isUnused(id backend.ChunkID) bool {
	sh := x.shard(id)
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	_, unused := sh.unused[id]
	return unused
}

// insertIfUnused is insert for a chunk that has not been in memory since setUnused.
func (x *index) insertIfUnused(c *chunk) bool {
	sh := x.shard(c.id)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	_, unused := sh.unused[c.id]
	if unused {
		sh.chunks[c.id] = c
		delete(sh.unused, c.id)
	}
	return unused
}

// remove removes c from the chunks in memory.
func (x *index) remove(c *chunk) {
	sh := x.shard(c.id)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.chunks[c.id] == c {
		delete(sh.chunks, c.id)
	}
}

// removeFile records that the chunk has no file.
func (x *index) removeFile(id backend.ChunkID) { x.unexpect(id, false) }

// age returns the age of a chunk's file, and whether it has one.
func (x *index) age(id backend.ChunkID) (age uint64, hasFile bool) {
	sh := x.shard(id)
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	age, hasFile = sh.files[id]
	return age, hasFile
}

// expect records that the chunk has a file of at least this age.
func (x *index) expect(id backend.ChunkID, age uint64) {
	sh := x.shard(id)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	was, had := sh.files[id]
	sh.files[id] = max(was, age)
	if !had {
		x.count.Add(1)
	}
}

// unexpect forgets the age of a chunk's file. Without hasFile, it forgets the file too.
func (x *index) unexpect(id backend.ChunkID, hasFile bool) {
	sh := x.shard(id)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if _, known := sh.files[id]; known && hasFile {
		sh.files[id] = 0
	} else if known {
		delete(sh.files, id)
		x.count.Add(-1)
	}
}

// appendChunks appends the chunks in memory of shard i.
func (x *index) appendChunks(dst []*chunk, i int) []*chunk {
	sh := &x.shards[i]
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	return slices.AppendSeq(dst, maps.Values(sh.chunks))
}

// ids returns the chunks that have a file, in order.
func (x *index) ids() []backend.ChunkID {
	var ids []backend.ChunkID
	for i := range x.shards {
		sh := &x.shards[i]
		sh.mu.RLock()
		ids = slices.AppendSeq(ids, maps.Keys(sh.files))
		sh.mu.RUnlock()
	}
	slices.Sort(ids)
	return ids
}

// eachChunk calls work for all chunks in memory, on at most workers goroutines, and joins the errors. It stops early
// when ctx ends.
func (x *index) eachChunk(ctx context.Context, workers int, work func(*chunk) error) error {
	var errs [indexShards]error
	var shards errgroup.Group
	shards.SetLimit(workers)
	for i := range x.shards {
		shards.Go(func() error {
			var failed []error
			for _, c := range x.appendChunks(nil, i) {
				errs[i] = ctx.Err()
				if errs[i] != nil {
					return nil
				}
				failed = append(failed, work(c))
			}
			errs[i] = errors.Join(failed...)
			return nil
		})
	}
	_ = shards.Wait() // the errors are in errs
	return errors.Join(errs[:]...)
}

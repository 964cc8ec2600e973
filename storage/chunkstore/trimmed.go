package chunkstore

import (
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/places"
)

// trimsWait is the shortest delay before trimmed chunks are flushed, so that several trims share a flush. While large
// writes are arriving, the delay is up to places.IdleAfter.
const trimsWait = time.Second

// trimmedChunks finishes the trims that cannot free their space at once. A place that was removed from a chunk's map is
// free only when the new map is durable, so the chunk must be flushed. Masked blocks can be freed only after the raft
// log has released their place, so the chunk is checked repeatedly until then. mu guards ids.
type trimmedChunks struct {
	mu  sync.Mutex
	ids map[backend.ChunkID]trimmedChunk
	// wake wakes run when a chunk is added to ids.
	wake chan struct{}
}

// trimmedChunk has what is needed to load a chunk again.
type trimmedChunk struct {
	size int64
	vol  backend.VolumeID
}

func newTrimmedChunks() *trimmedChunks {
	return &trimmedChunks{ids: map[backend.ChunkID]trimmedChunk{}, wake: make(chan struct{}, 1)}
}

// note adds c to the set if it has places to release or masks. It is called after a trim, and after a chunk is loaded.
// Caller holds the chunk's mu.
func (t *trimmedChunks) note(c *chunk) {
	if c.mapped && (c.mappedFile().HasRetired() || c.mappedFile().Masked()) {
		t.add(c.id, trimmedChunk{c.lay.size, c.vol.id})
	}
}

func (t *trimmedChunks) add(id backend.ChunkID, c trimmedChunk) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ids[id] = c
	waits.Wake(t.wake)
}

func (t *trimmedChunks) take() (ids map[backend.ChunkID]trimmedChunk) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ids, t.ids = t.ids, map[backend.ChunkID]trimmedChunk{}
	return ids
}

func (t *trimmedChunks) run(ctx context.Context, pool *places.Pool, m *dirtyMarks) {
	for range waits.Each(ctx, t.wake) {
		for began, due := time.Now(), false; !due; due = max(pool.Idle(), time.Since(began)) >= places.IdleAfter {
			if !waits.Sleep(ctx, trimsWait) {
				return
			}
		}
		for id, c := range t.take() {
			if ctx.Err() != nil || m.frozen.Load() || !m.index.knows(id) {
				continue
			}
			if err := t.finish(m, backend.ChunkRef{ID: id, Size: c.size}, c.vol); err != nil {
				m.log.Warn("trimmed data keeps its space until its chunk is trimmed or loaded again", "chunk", id, "err", err)
			}
		}
	}
}

// finish frees what it can of one chunk, and notes the chunk again if masks are left.
func (t *trimmedChunks) finish(m *dirtyMarks, ref backend.ChunkRef, vol backend.VolumeID) error {
	c, err := m.cache.open(ref, m.cache.volumes.get(vol))
	if err != nil {
		return err
	}
	c.sync.Lock()
	defer c.sync.Unlock()
	if c.gone {
		t.add(ref.ID, trimmedChunk{ref.Size, vol})
		return nil
	}
	if p := c.poison.Load(); p != nil {
		return p
	}
	c.mu.Lock()
	err = m.files.reopenFile(c)
	mapped := err == nil && c.mapped
	unmask := mapped && c.mappedFile().CanUnmask()
	flush := unmask || mapped && c.mappedFile().HasRetired()
	c.mu.Unlock()
	if unmask {
		err = unmaskChunk(m, c)
	}
	if flush && err == nil {
		err = m.syncer.flushChunk(c, false)
	}
	if mapped && err == nil && c.mappedFile().Masked() {
		t.add(ref.ID, trimmedChunk{ref.Size, vol})
	}
	return err
}

// unmaskChunk frees the masked blocks of a chunk. Caller holds sync, and the file is open.
func unmaskChunk(m *dirtyMarks, c *chunk) error {
	if err := m.makeDirty(c); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	defer m.syncer.changed(c)
	return c.mappedFile().Unmask()
}

package chunkstore

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Delete implements backend.Chunks. It deletes damaged chunks too. The caller must stop using the volume first, because
// a change that is still in flight would recreate a deleted chunk.
func (s *Store) Delete(ctx context.Context, vol backend.VolumeID, chunks []backend.ChunkRef) error {
	if err := s.gate.use(ctx); err != nil {
		return err
	}
	defer s.gate.leave()
	s.intents.retireWith(vol)
	// Delete in steps, so that ctx can stop the deletion of a large volume. The caller repeats the
	// call for the rest.
	const step = 1024
	for some := range slices.Chunk(chunks, step) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := s.layers.removeChunks(some); err != nil {
			return fmt.Errorf("delete chunks of %v: %w", vol, err)
		}
	}
	return nil
}

// removeChunks durably removes chunks with all their layers.
func (l *layers) removeChunks(chunks []backend.ChunkRef) error {
	l.merging.Lock()
	defer l.merging.Unlock()
	files := make([]backend.ChunkRef, 0, len(chunks))
	for _, ref := range chunks {
		files = l.appendFiles(files, ref)
	}
	if err := l.cache.removeFiles(files); err != nil {
		return err
	}
	for _, ref := range chunks {
		if st := l.stacks.lookup(ref.ID); st != nil {
			st.mu.Lock()
			l.setLayers(st, []uint32{0})
			st.mu.Unlock()
			l.stacks.remove(ref.ID)
		}
	}
	return nil
}

// removeFiles durably removes chunks in any state.
func (cc *chunkCache) removeFiles(chunks []backend.ChunkRef) error {
	ids := make([]backend.ChunkID, len(chunks))
	for i, ref := range chunks {
		ids[i] = ref.ID
	}
	if err := cc.manifest.remove(ids...); err != nil { // one sync for all
		return err
	}
	for _, ref := range chunks {
		if !cc.index.knows(ref.ID) {
			continue
		}
		if err := cc.removeFile(ref.ID); err != nil {
			return err
		}
	}
	return cc.syncRemovals(chunks)
}

// syncRemovals makes earlier removals of these chunks' files durable. That covers all their layers, which are in the
// same subdirectory.
func (cc *chunkCache) syncRemovals(chunks []backend.ChunkRef) error {
	var touched [subdirs]bool
	for _, ref := range chunks {
		touched[uint8(ref.ID)] = true
	}
	for i, yes := range touched {
		if !yes || cc.files.dir.removalsDurable(i) {
			continue
		}
		if err := cc.files.syncDir(backend.ChunkID(i)); err != nil {
			return err
		}
	}
	return nil
}

func (cc *chunkCache) removeFile(id backend.ChunkID) error {
	// A locked placeholder keeps others from opening the file while it is removed.
	mine := cc.newChunk(backend.ChunkRef{ID: id, Size: backend.MinChunkSize}, nil)
	mine.sync.Lock()
	mine.mu.Lock()
	c, _ := cc.index.insert(mine)
	if c != mine {
		mine.mu.Unlock()
		mine.sync.Unlock()
		c.sync.Lock()
		if err := cc.syncer.leaveLog(c); err != nil {
			c.sync.Unlock()
			return err
		}
		c.mu.Lock()
		if c.gone {
			c.mu.Unlock()
			c.sync.Unlock()
			return cc.removeFile(id)
		}
	}
	defer c.sync.Unlock()
	defer c.mu.Unlock()
	if err := cc.unlink(c); err != nil {
		if c == mine {
			cc.forget(c)
		}
		return err
	}
	cc.index.removeFile(id)
	cc.suspects.set(id)
	cc.forget(c)
	return nil
}

// unlink removes c from the manifest, and then removes its file. The first step takes an fsync, unless the caller has
// done it already, before it locked mu.
func (cc *chunkCache) unlink(c *chunk) error {
	if err := cc.manifest.remove(c.id); err != nil {
		return err
	}
	if err := cc.files.maps.remove(c); err != nil {
		return disk.Error("remove "+c.id.String(), err)
	}
	cc.shadow.forget(c.id)
	return nil
}

// erase removes the file. The removal is durable when the directory is synced. Caller holds both
// locks.
func (cc *chunkCache) erase(c *chunk) error {
	if c.state == stateAbsent {
		return nil
	}
	if err := cc.unlink(c); err != nil {
		return err
	}
	cc.files.closeFile(c)
	cc.clearAbsent(c)
	cc.files.opened.add(c) // its file may have been evicted
	c.entryDirty = true
	cc.index.removeFile(c.id)
	cc.syncer.changed(c)
	return nil
}

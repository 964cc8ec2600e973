package chunkstore

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Delete implements backend.Chunks. It deletes damaged chunks too. The caller must stop using the
// volume first: a change still in flight would make a deleted chunk again.
func (s *Store) Delete(ctx context.Context, vol backend.VolumeID, chunks []backend.ChunkRef) error {
	if err := s.use(ctx); err != nil {
		return err
	}
	defer s.gate.RUnlock()
	// Delete in steps, so that ctx can stop the deletion of a large volume. The caller repeats the
	// call for the rest.
	const step = 1024
	for len(chunks) > 0 {
		if err := ctx.Err(); err != nil {
			return err
		}
		n := min(step, len(chunks))
		if err := s.removeChunks(chunks[:n]); err != nil {
			return fmt.Errorf("delete chunks of %v: %w", vol, err)
		}
		chunks = chunks[n:]
	}
	return nil
}

// removeChunks durably removes chunks with all their layers.
func (s *Store) removeChunks(chunks []backend.ChunkRef) error {
	s.merging.Lock()
	defer s.merging.Unlock()
	var files []backend.ChunkRef
	for _, ref := range chunks {
		files = append(files, s.files(ref)...)
	}
	if err := s.removeFiles(files); err != nil {
		return err
	}
	for _, ref := range chunks {
		if st := s.stacks.lookup(ref.ID); st != nil {
			st.mu.Lock()
			s.setLayers(st, []uint32{0})
			st.mu.Unlock()
		}
		s.stacks.remove(ref.ID)
	}
	return nil
}

// removeFiles durably removes chunks in any state.
func (s *Store) removeFiles(chunks []backend.ChunkRef) error {
	ids := make([]backend.ChunkID, len(chunks))
	for i, ref := range chunks {
		ids[i] = ref.ID
	}
	if err := s.manifest.remove(ids...); err != nil { // one sync for all
		return err
	}
	var touched [subdirs]bool
	for _, ref := range chunks {
		touched[uint8(ref.ID)] = true
		if err := s.removeFile(ref.ID); err != nil {
			return err
		}
	}
	for i, yes := range touched {
		if !yes {
			continue
		}
		if err := s.syncDir(backend.ChunkID(i)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) removeFile(id backend.ChunkID) error {
	// A locked placeholder keeps others from opening the file while it is removed.
	mine := s.newChunk(backend.ChunkRef{ID: id, Size: backend.MinChunkSize}, nil)
	mine.sync.Lock()
	mine.mu.Lock()
	c, _ := s.index.insert(mine)
	if c != mine {
		mine.mu.Unlock()
		mine.sync.Unlock()
		c.sync.Lock()
		c.mu.Lock()
		if c.gone {
			c.mu.Unlock()
			c.sync.Unlock()
			return s.removeFile(id)
		}
	}
	defer c.sync.Unlock()
	defer c.mu.Unlock()
	if err := s.unlink(c); err != nil {
		if c == mine {
			s.forget(c)
		}
		return err
	}
	if s.index.setFile(id, false) {
		s.counters.chunks.Add(-1)
	}
	s.unverified.set(id, false)
	s.forget(c)
	return nil
}

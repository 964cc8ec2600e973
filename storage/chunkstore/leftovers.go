package chunkstore

import (
	"context"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// DeleteLeftovers deletes the files that Open has found, that have not been used since, and for which keep returns
// false. It returns their number. Operations may run meanwhile: a file that is used before its deletion stays, and an
// operation that comes after finds no file. It deletes nothing without Options.Replicated.
func (s *Store) DeleteLeftovers(ctx context.Context, keep func(backend.ChunkID) bool) (deleted int, err error) {
	for _, id := range slices.DeleteFunc(s.index.ids(), keep) {
		if err := s.gate.use(ctx); err != nil {
			return deleted, err
		}
		done, err := s.cache.removeUnused(id)
		s.gate.leave()
		if err != nil {
			return deleted, err
		}
		if done {
			deleted++
		}
	}
	return deleted, nil
}

func (cc *chunkCache) removeUnused(id backend.ChunkID) (removed bool, err error) {
	// A locked placeholder keeps others from opening the file while it is removed.
	c := cc.newChunk(backend.ChunkRef{ID: id, Size: backend.MinChunkSize}, nil)
	c.sync.Lock()
	defer c.sync.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !cc.index.insertIfUnused(c) {
		return false, nil
	}
	defer cc.forget(c)
	if err := cc.unlink(c); err != nil {
		return false, err
	}
	cc.index.removeFile(id)
	// The removal must be durable, because from now on the replica relies on the file's absence.
	return true, cc.files.syncDir(id)
}

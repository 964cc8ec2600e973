package chunkstore

import (
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/internal/places"
)

// trimsWait lets the trims of a chunk share a flush.
const trimsWait = time.Second

// trimmedChunks flushes the chunks that have given up places in a trim, since a place is free only when the new map is
// durable. While large writes arrive, it leaves that to the raft snapshots.
type trimmedChunks struct {
	mu  sync.Mutex
	ids map[backend.ChunkID]struct{}
	// some has a token when ids may not be empty.
	some chan struct{}
}

func newTrimmedChunks() *trimmedChunks {
	return &trimmedChunks{ids: map[backend.ChunkID]struct{}{}, some: make(chan struct{}, 1)}
}

// note is called after a trim. Caller holds the chunk's mu.
func (t *trimmedChunks) note(c *chunk) {
	if !c.mapped || !c.mappedFile().HasRetired() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ids[c.id] = struct{}{}
	await.Wake(t.some)
}

func (t *trimmedChunks) take() (ids map[backend.ChunkID]struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ids, t.ids = t.ids, map[backend.ChunkID]struct{}{}
	return ids
}

func (t *trimmedChunks) run(ctx context.Context, pool *places.Pool, s *syncer) {
	for {
		select {
		case <-t.some:
		case <-ctx.Done():
		}
		for idle := false; !idle; idle = pool.Idle() >= places.IdleAfter {
			if !await.Sleep(ctx, trimsWait) {
				return
			}
		}
		for id := range t.take() {
			if c, _ := s.index.lookup(id); c != nil && ctx.Err() == nil && !s.frozen.Load() {
				_ = s.flushNow(c) // the chunk stays queued, so the next flush tries again or gets the error
			}
		}
	}
}

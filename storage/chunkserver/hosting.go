package chunkserver

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// hosting knows all replicas of the server, damaged ones included.
type hosting struct {
	// mu guards the fields below.
	mu sync.Mutex
	// all has every replica, with the reason why it does not serve, or nil if it does.
	all map[backend.CopysetID]error
	// links are the raft links of those that serve.
	links map[backend.CopysetID]*raftnet.Group
	// left has the chunks of the replicas that were closed for removal, because a chunk file does not name its copyset.
	left map[backend.CopysetID][]backend.ChunkID
	// busy are the copysets that a task is working on.
	busy map[backend.CopysetID]bool
}

func (h *hosting) init() {
	h.all = make(map[backend.CopysetID]error)
	h.links = make(map[backend.CopysetID]*raftnet.Group)
	h.left = make(map[backend.CopysetID][]backend.ChunkID)
	h.busy = make(map[backend.CopysetID]bool)
}

func (h *hosting) set(id backend.CopysetID, damage error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all[id] = damage
}

func (h *hosting) remove(id backend.CopysetID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.all, id)
	delete(h.links, id)
	delete(h.left, id)
}

func (h *hosting) leaveChunks(id backend.CopysetID, chunks []backend.ChunkID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.left[id] = chunks
}

func (h *hosting) chunksLeft(id backend.CopysetID) []backend.ChunkID {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.left[id]
}

func (h *hosting) setLink(id backend.CopysetID, link *raftnet.Group) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.links[id] = link
}

func (h *hosting) link(id backend.CopysetID) *raftnet.Group {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.links[id]
}

func (h *hosting) has(id backend.CopysetID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, ok := h.all[id]
	return ok
}

func (h *hosting) isDamaged(id backend.CopysetID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.all[id] != nil
}

func (h *hosting) ids() []backend.CopysetID {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Keys(h.all))
}

// beginTask reserves a copyset for a task. It returns false if another task has it.
func (h *hosting) beginTask(id backend.CopysetID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.busy[id] {
		return false
	}
	h.busy[id] = true
	return true
}

// awaitTask reserves a copyset when no other task has it.
func (h *hosting) awaitTask(id backend.CopysetID) {
	_ = waits.PollFor(context.Background(), func() bool { return h.beginTask(id) })
}

func (h *hosting) endTask(id backend.CopysetID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.busy, id)
}

package copyset

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"math/bits"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// trackFor is how long a replica tracks changes for a follower that has stopped asking for them.
const trackFor = 10 * time.Minute

// BlockSet is a bitmap of the blocks of a chunk. Block i is bit i%64 of word i/64.
type BlockSet []uint64

// with adds the blocks that a range of bytes touches.
func (s BlockSet) with(off, length int64) BlockSet {
	for block := off / BlockBytes; block*BlockBytes < off+length; block++ {
		s = s.grown(int(block/64) + 1)
		s[block/64] |= 1 << (block % 64)
	}
	return s
}

func (s BlockSet) union(other BlockSet) BlockSet {
	s = s.grown(len(other))
	for i, word := range other {
		s[i] |= word
	}
	return s
}

func (s BlockSet) grown(words int) BlockSet {
	return append(s, make(BlockSet, max(0, words-len(s)))...)
}

func (s BlockSet) has(block int) bool { return block/64 < len(s) && s[block/64]>>(block%64)&1 == 1 }

func (s BlockSet) count() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

// runs yields the first block and the length of each run in [first, end).
func (s BlockSet) runs(first, end int) iter.Seq2[int, int] {
	return func(yield func(int, int) bool) {
		for block := first; block < end; block++ {
			from := block
			for block < end && s.has(block) {
				block++
			}
			if block > from && !yield(from, block-from) {
				return
			}
		}
	}
}

// ChangeSource is a Source that also lists changed blocks. Without it, each raft snapshot is compared in full.
type ChangeSource interface {
	// ListChanges returns what Replica.ListChanges returns on that server, or ErrNotSupported by an older server.
	ListChanges(ctx context.Context, server backend.ServerID, copyset backend.CopysetID, req ChangesRequest) (Changes, error)
}

// ChangesRequest asks which blocks have changed since the follower's last request.
type ChangesRequest struct {
	Follower backend.ServerID
	// Cursor is from the last answer, and 0 at first.
	Cursor uint64
	// MinApplied is the entry whose changes the answer must include.
	MinApplied uint64
}

// Changes answers a ChangesRequest.
type Changes struct {
	// Known is false if the cursor was unknown. Then any block may have changed, and tracking begins now.
	Known  bool
	Blocks map[backend.ChunkID]BlockSet
	// Cursor is for the next request.
	Cursor uint64
	// Applied is an entry that the replica has applied. All later changes are in later answers.
	Applied uint64
}

// ListChanges lists the blocks that were changed since the follower last asked.
func (r *Replica) ListChanges(ctx context.Context, req ChangesRequest) (Changes, error) {
	if r.installing.Load() {
		return Changes{}, fmt.Errorf("%w: %v is itself catching up", backend.ErrBusy, r.opts.Self)
	}
	if err := r.awaitApplied(ctx, req.MinApplied); err != nil {
		return Changes{}, err
	}
	c := r.changes.take(req.Follower, req.Cursor)
	c.Applied = r.applying.Load() // only now: a write is recorded before it is made
	return c, r.awaitApplied(ctx, c.Applied)
}

// changeTracker records changed blocks for the followers that are catching up from this replica.
type changeTracker struct {
	mu        sync.Mutex
	followers map[backend.ServerID]tracked
}

type tracked struct {
	cursor uint64
	since  time.Time
	blocks map[backend.ChunkID]BlockSet
}

// take returns what was recorded for a follower, and begins a new record.
func (t *changeTracker) take(follower backend.ServerID, cursor uint64) Changes {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := Changes{Cursor: rand.Uint64() | 1}
	if last, ok := t.followers[follower]; ok && last.cursor == cursor {
		c.Known, c.Blocks = true, last.blocks
	}
	if t.followers == nil {
		t.followers = make(map[backend.ServerID]tracked)
	}
	t.followers[follower] = tracked{c.Cursor, time.Now(), make(map[backend.ChunkID]BlockSet)}
	return c
}

func (t *changeTracker) record(ops []backend.Op) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.followers, func(_ backend.ServerID, f tracked) bool { return time.Since(f.since) > trackFor })
	for _, f := range t.followers {
		for i := range ops {
			op := &ops[i]
			f.blocks[op.Chunk.ID] = f.blocks[op.Chunk.ID].with(op.Off, op.Len)
		}
	}
}

// forget ends all records. Call it when the chunks have changed without record.
func (t *changeTracker) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.followers)
}

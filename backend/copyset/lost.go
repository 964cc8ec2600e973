package copyset

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/copyset/internal/state"
)

const (
	// lostCheck is the time between two looks whether lost blocks were written anew. lostAsk is how
	// long the answer of the peers counts, and lostAskAgain when they are asked without a read.
	lostCheck    = 5 * time.Second
	lostAsk      = 10 * time.Second
	lostAskAgain = 5 * time.Minute
	// maxLostText bounds the chunks that a description names.
	maxLostText = 3
)

// lostError says that no peer that answered has a good copy of some blocks.
type lostError struct {
	chunk backend.ChunkID
	// blocks are the damaged ones. whole says that the file of the chunk is of no use; then found has
	// the other blocks.
	blocks []int
	whole  bool
	found  *copies
	// everywhere: all peers have answered. If not, a later try may find a copy.
	everywhere bool
	why        error
}

func (r *repairer) newLostError(job *repairJob, found *copies) *lostError {
	e := &lostError{chunk: job.ref.ID, blocks: found.left, found: found, everywhere: !found.silent, why: errors.Join(found.errs...)}
	if len(found.left) > 0 && e.everywhere {
		r.lost.note(job, found.left)
	}
	return e
}

func (e *lostError) Error() string {
	text := fmt.Sprintf("%v: no peer that answers has a good copy of %d damaged blocks", e.chunk, len(e.blocks))
	if e.why != nil {
		text += ": " + e.why.Error()
	}
	return text
}

// Unwrap returns the error for the client: it may try again unless all peers have answered.
func (e *lostError) Unwrap() error {
	if e.everywhere {
		return backend.ErrChecksum
	}
	return backend.ErrIO
}

// giveUp writes LostBlock to blocks that nobody has.
func (r *repairer) giveUp(job *repairJob, lost *lostError) error {
	r.slog.Error("blocks are lost: no replica has a good copy", "chunk", job.ref.ID, "volume", job.vol, "blocks", len(lost.blocks))
	r.lost.note(job, lost.blocks)
	if lost.whole {
		return r.replaceFile(r.ctx, job, lost.found)
	}
	found := copies{data: make(map[int][]byte)}
	for _, block := range lost.blocks {
		found.data[block] = chunkstore.LostBlock
	}
	return r.patch(job, lost.blocks, &found)
}

// cutLost takes from a change the blocks that are lost and that it covers only in part. It reports
// whether there were any.
func cutLost(op *backend.Op, lost []int) (shortened bool) {
	cut := func(off, n int64) {
		if op.Data != nil {
			op.Data = op.Data[off-op.Off:][:n]
		}
		op.Off, op.Len, shortened = off, n, true
	}
	if in := op.Off % BlockBytes; slices.Contains(lost, int(op.Off/BlockBytes)) && (in != 0 || op.Len < BlockBytes) {
		skip := min(BlockBytes-in, op.Len)
		cut(op.Off+skip, op.Len-skip)
	}
	end := op.Off + op.Len
	if tail := end % BlockBytes; op.Len > 0 && tail != 0 && slices.Contains(lost, int(end/BlockBytes)) {
		cut(op.Off, op.Len-tail)
	}
	return shortened
}

// lostChunks has the chunks with blocks that are lost, as far as this replica has noticed.
type lostChunks struct {
	some atomic.Bool
	mu   sync.Mutex
	byID map[backend.ChunkID]lostChunk
}

type lostChunk struct {
	ref    backend.ChunkRef
	vol    backend.VolumeID
	blocks []int
	// asked is when the peers have said that they have no good copy.
	asked time.Time
}

func (l *lostChunks) note(job *repairJob, blocks []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byID == nil {
		l.byID = make(map[backend.ChunkID]lostChunk)
	}
	l.byID[job.ref.ID] = lostChunk{ref: job.ref, vol: job.vol, blocks: slices.Clone(blocks), asked: time.Now()}
	l.some.Store(true)
}

func (l *lostChunks) forget(id backend.ChunkID) {
	if !l.some.Load() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byID, id)
	l.some.Store(len(l.byID) > 0)
}

func (l *lostChunks) list() []lostChunk {
	if !l.some.Load() {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Values(l.byID), func(a, b lostChunk) int { return int(int64(a.ref.ID) - int64(b.ref.ID)) })
}

// covers says that a read needs a block that was lost a moment ago, so that clients who try again
// and again do not keep the peers busy.
func (l *lostChunks) covers(op *backend.Op) bool {
	if !l.some.Load() {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c, ok := l.byID[op.Chunk.ID]
	return ok && time.Since(c.asked) < lostAsk && slices.ContainsFunc(c.blocks, func(block int) bool {
		at := int64(block) * BlockBytes
		return at < op.Off+op.Len && op.Off < at+BlockBytes
	})
}

// describe names the lost blocks, "" for none.
func (l *lostChunks) describe() string {
	all := l.list()
	var parts []string
	for i, c := range all {
		if i == maxLostText {
			parts = append(parts, fmt.Sprintf("%d more chunks", len(all)-i))
			break
		}
		parts = append(parts, fmt.Sprintf("%v, %v, %d KiB from %d KiB on", c.vol, c.ref.ID, len(c.blocks)*BlockBytes>>10, c.blocks[0]*BlockBytes>>10))
	}
	if len(parts) == 0 {
		return ""
	}
	return "data is damaged on all replicas (write it anew, or restore it from a backup): " + strings.Join(parts, "; ")
}

// ranges returns the first runs of lost blocks.
func (l *lostChunks) ranges() (all []backend.LostRange) {
	for _, c := range l.list() {
		chunk, _ := state.SplitLayerID(c.ref.ID)
		for i, block := range c.blocks {
			switch {
			case i > 0 && block == c.blocks[i-1]+1:
				all[len(all)-1].Len += BlockBytes
			case len(all) == backend.MaxLostRanges:
				return all
			default:
				all = append(all, backend.LostRange{Volume: c.vol, Chunk: chunk, ChunkOff: int64(block) * BlockBytes, Len: BlockBytes})
			}
		}
	}
	return all
}

// checkLost forgets blocks that were written anew, and now and then asks the peers for the others.
func (r *repairer) checkLost() {
	for _, c := range r.lost.list() {
		ctx, cancel := context.WithTimeout(r.ctx, repairTimeout)
		damaged, err := r.store.StillDamaged(ctx, c.ref, c.vol, c.blocks)
		cancel()
		switch {
		case err == nil && !damaged:
			r.lost.forget(c.ref.ID)
			r.slog.Info("lost blocks were written anew", "chunk", c.ref.ID, "volume", c.vol)
		case time.Since(c.asked) > lostAskAgain:
			r.request(c.ref, c.vol, func(error) {})
		}
	}
}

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
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

const (
	// lostCheck is the time between two checks whether lost blocks were overwritten. For lostAnswerTTL after the peers were
	// asked for a block, reads of it fail without asking again. After lostAskAgain, the peers are asked even without a
	// read.
	lostCheck     = 5 * time.Second
	lostAnswerTTL = 10 * time.Second
	lostAskAgain  = 5 * time.Minute
	// awaitedAnswerTTL replaces lostAnswerTTL while a peer that may have a copy has not answered.
	awaitedAnswerTTL = time.Second
	// maxLostText bounds the chunks that a description names.
	maxLostText = 3
)

var (
	markedAsLost = planted.MarkRare("repair: blocks that no peer can send are marked as lost")
	peerReturned = planted.MarkRare("repair: a peer that may have lost blocks answers again")
)

// lostError says that no peer that answered has a good copy of some blocks.
type lostError struct {
	chunk backend.ChunkID
	// blocks are the damaged ones. whole says that the file of the chunk is of no use; then found has
	// the other blocks.
	blocks []int
	whole  bool
	found  *copies
}

// everywhere says that all peers have answered. If not, a later try may find a copy.
func (e *lostError) everywhere() bool { return len(e.found.silent) == 0 }

// covers says whether an operation on the chunk touches one of the blocks.
func (e *lostError) covers(op *backend.Op) bool {
	return slices.ContainsFunc(e.blocks, func(block int) bool {
		at := int64(block) * BlockBytes
		return at < op.Off+op.Len && op.Off < at+BlockBytes
	})
}

func (e *lostError) Error() string {
	text := fmt.Sprintf("%v: no replica has a good copy of %d damaged blocks, which `curve-nbd health` names", e.chunk, len(e.blocks))
	if !e.everywhere() {
		text = fmt.Sprintf("%v: no peer that answers has a good copy of %d damaged blocks: waiting for %s", e.chunk, len(e.blocks), serverList(e.found.silent))
	}
	if why := errors.Join(e.found.errs...); why != nil {
		text += ": " + why.Error()
	}
	return text
}

// Unwrap returns the error for the client: it may try again unless all peers have answered.
func (e *lostError) Unwrap() error {
	if e.everywhere() {
		return backend.ErrChecksum
	}
	return backend.ErrIO
}

func serverList(servers []backend.ServerID) string {
	var names []string
	for _, id := range slices.Compact(slices.Sorted(slices.Values(servers))) {
		names = append(names, id.Name())
	}
	return strings.Join(names, ", ")
}

// giveUp writes chunkstore.LostBlock to the blocks that no peer could send.
func (r *repairer) giveUp(job *repairJob, lost *lostError) error {
	markedAsLost.Reached()
	if lost.everywhere() {
		r.slog.Error("blocks are lost: no replica has a good copy", "chunk", job.ref.ID, "volume", job.vol, "blocks", len(lost.blocks))
	} else {
		r.slog.Warn("going on without damaged blocks until a peer has them", "volume", job.vol, "err", lost)
	}
	if lost.whole {
		return r.replaceFile(r.ctx, job, lost.found)
	}
	if err := r.expectLosses(job); err != nil {
		return err
	}
	found := copies{data: make(map[int][]byte)}
	for _, block := range lost.blocks {
		found.data[block] = chunkstore.LostBlock
	}
	return r.patch(job, lost.blocks, &found)
}

// cutLost shortens a change so that it leaves out the lost blocks that it covers only in part. It reports whether there
// were any.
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
	// some spares readers the lock. Invariant under mu: some == (len(byID) > 0).
	some atomic.Bool
	// mu guards byID.
	mu   sync.Mutex
	byID map[backend.ChunkID]lostChunk
}

type lostChunk struct {
	*lostError
	ref backend.ChunkRef
	vol backend.VolumeID
	// asked is when the peers were last asked for a good copy.
	asked time.Time
}

func (l *lostChunks) note(job *repairJob, lost *lostError) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byID == nil {
		l.byID = make(map[backend.ChunkID]lostChunk)
	}
	kept := &lostError{chunk: lost.chunk, blocks: slices.Clone(lost.blocks), found: &copies{silent: lost.found.silent}} // not the data
	l.byID[job.ref.ID] = lostChunk{kept, job.ref, job.vol, time.Now()}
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

func (l *lostChunks) has(id backend.ChunkID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, ok := l.byID[id]
	return ok
}

func (l *lostChunks) list() []lostChunk {
	if !l.some.Load() {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Values(l.byID), func(a, b lostChunk) int { return int(int64(a.ref.ID) - int64(b.ref.ID)) })
}

// refusal returns an error if a read needs a block that the peers could not supply a moment ago. That keeps clients
// that retry from keeping the peers busy.
func (l *lostChunks) refusal(op *backend.Op) error {
	if !l.some.Load() {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c, ok := l.byID[op.Chunk.ID]
	if !ok || !c.covers(op) || time.Since(c.asked) >= lostAnswerTTL || !c.everywhere() && time.Since(c.asked) >= awaitedAnswerTTL {
		return nil
	}
	return c.lostError
}

// split returns the chunks with blocks that no replica has, and those that wait for a peer.
func (l *lostChunks) split() (gone, awaited []lostChunk) {
	for _, c := range l.list() {
		if c.everywhere() {
			gone = append(gone, c)
		} else {
			awaited = append(awaited, c)
		}
	}
	return gone, awaited
}

// problem describes the lost blocks or, without any, those that wait for a peer. It returns the zero value for none.
func (l *lostChunks) problem() problem.Problem {
	switch gone, awaited := l.split(); {
	case len(gone) > 0:
		return problem.New(problem.DataLost, problem.Subject{}, "data is damaged on all replicas (write it anew, or restore it from a backup): %s", describeChunks(gone))
	case len(awaited) > 0:
		return problem.New(problem.DataAwaited, problem.Subject{}, "damaged data waits for %s, which may have the only good copy: %s", serverList(awaitedPeers(awaited)), describeChunks(awaited))
	}
	return problem.Problem{}
}

func describeChunks(all []lostChunk) string {
	var parts []string
	for i, c := range all {
		if i == maxLostText {
			parts = append(parts, fmt.Sprintf("%d more chunks", len(all)-i))
			break
		}
		parts = append(parts, fmt.Sprintf("%v, %v, %d KiB from %d KiB on", c.vol, c.ref.ID, len(c.blocks)*BlockBytes>>10, c.blocks[0]*BlockBytes>>10))
	}
	return strings.Join(parts, "; ")
}

// awaitedPeers returns the peers that may have blocks of these chunks.
func awaitedPeers(chunks []lostChunk) (peers []backend.ServerID) {
	for _, c := range chunks {
		peers = append(peers, c.found.silent...)
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

// ranges returns the first runs of blocks that no replica has.
func (l *lostChunks) ranges() (all []backend.LostRange) {
	gone, _ := l.split()
	for _, c := range gone {
		chunk, _ := state.SplitLayerID(c.ref.ID)
		all = append(all, backend.RangesOf(c.vol, chunk, c.blocks)...)
		if len(all) >= backend.MaxLostRanges {
			return all[:backend.MaxLostRanges]
		}
	}
	return all
}

// checkLost forgets lost blocks that were overwritten, and now and then asks the peers again for the others.
func (r *repairer) checkLost() {
	defer r.askReturnedPeers()
	for _, c := range r.lost.list() {
		ctx, cancel := context.WithTimeout(r.ctx, repairTimeout)
		damaged, err := r.store.StillDamaged(ctx, c.ref, c.vol, c.blocks)
		cancel()
		switch {
		case err == nil && !damaged:
			r.lost.forget(c.ref.ID)
			r.request(c.ref, c.vol, func(error) {}) // to remove its mark
			r.slog.Info("lost blocks were written anew", "chunk", c.ref.ID, "volume", c.vol)
		case time.Since(c.asked) > lostAskAgain:
			r.request(c.ref, c.vol, func(error) {})
		}
	}
}

// askReturnedPeers repairs the chunks that wait for a peer which answers again, or which has left the copyset.
func (r *repairer) askReturnedPeers() {
	_, awaited := r.lost.split()
	if len(awaited) == 0 {
		return
	}
	silent, members := awaitedPeers(awaited), r.others()
	returned := slices.Collect(r.answering(r.ctx, silent, awaited[0].ref, awaited[0].vol, r.applied.Load()))
	for _, c := range awaited {
		if slices.ContainsFunc(c.found.silent, func(id backend.ServerID) bool { return slices.Contains(returned, id) || !slices.Contains(members, id) }) {
			peerReturned.Reached()
			r.request(c.ref, c.vol, func(error) {})
		}
	}
}

package copyset

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
)

const (
	// repairTimeout bounds one try of a repair, during which no entries are applied.
	repairTimeout = 20 * time.Second
	// repairRetry is the time between two tries to repair a chunk.
	repairRetry = time.Second
	// repairWaitLimit is how long an entry that changes part of a damaged block waits for peers that may have the rest.
	repairWaitLimit = 20 * time.Second
)

var (
	blocksRepaired  = planted.MarkRare("repair: damaged blocks are replaced")
	fileRepaired    = planted.MarkRare("repair: a file is made anew")
	repairWhileHeld = planted.MarkRare("repair: an entry or a catch-up waits for it")
)

// repairable says whether a read failed because of damage that a copy of the block repairs.
func repairable(err error) bool {
	return errors.Is(err, backend.ErrChecksum) || errors.Is(err, backend.ErrIO)
}

// repairQueue has the chunks to repair, one at a time.
type repairQueue struct {
	// mu guards jobs, queue and closed. Invariant until close: jobs and queue hold the same jobs.
	mu     sync.Mutex
	jobs   map[backend.ChunkID]*repairJob
	queue  []*repairJob
	wake   chan struct{}
	closed bool
}

// repairJob is a chunk to repair, with the callbacks that wait for it. whole says that its file is unusable as a whole.
// differ are blocks that match their checksums, but differ from those of the replicas in from: see Replica.Compare.
type repairJob struct {
	ref    backend.ChunkRef
	vol    backend.VolumeID
	whole  bool
	differ []int
	from   []backend.ServerID
	done   []func(error)
}

// request queues a chunk for repair. done gets the outcome.
func (q *repairQueue) request(ref backend.ChunkRef, vol backend.VolumeID, done func(error)) {
	q.add(&repairJob{ref: ref, vol: vol}, done)
}

// repairNow queues a repair and waits for its outcome.
func (q *repairQueue) repairNow(ctx context.Context, job *repairJob) error {
	return waits.Answer(ctx, nil, func(done func(error)) { q.add(job, done) })
}

func (q *repairQueue) add(job *repairJob, done func(error)) {
	q.mu.Lock()
	if q.closed {
		q.mu.Unlock()
		done(errClosing)
		return
	}
	if known := q.jobs[job.ref.ID]; known != nil {
		known.whole = known.whole || job.whole
		if len(job.differ) > 0 {
			known.differ, known.from = job.differ, job.from
		}
		job = known
	} else {
		q.jobs[job.ref.ID] = job
		q.queue = append(q.queue, job)
	}
	job.done = append(job.done, done)
	q.mu.Unlock()
	waits.Wake(q.wake)
}

// next removes and returns the next job, or nil. A later request for the same chunk creates a new job, because its
// damage may be newer than what this repair finds.
func (q *repairQueue) next() *repairJob {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queue) == 0 {
		return nil
	}
	job := q.queue[0]
	q.queue = q.queue[1:]
	delete(q.jobs, job.ref.ID)
	return job
}

func (q *repairQueue) close() []*repairJob {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	left := q.queue
	q.queue = nil
	return left
}

// repairer replaces damaged blocks by copies from peers. Its goroutine works through the queue.
type repairer struct {
	*core
	repairQueue
	prop   *proposer
	replay *replay
	space  *reclaimer
	lost   lostChunks
	// withLosses has the chunks that have the mark lostPrefix. applyMu guards it.
	withLosses map[backend.ChunkID]bool
}

func (r *repairer) run() {
	lost := waits.NextBeat(lostCheck)
	for {
		select {
		case <-r.wake:
		case <-lost:
			lost = waits.NextBeat(lostCheck)
			r.checkLost()
		case <-r.ctx.Done():
			for _, job := range r.close() {
				job.finish(errClosing)
			}
			return
		}
		for job := r.next(); job != nil; job = r.next() {
			err := r.repair(job)
			if err != nil {
				r.slog.Error("cannot repair a chunk", "chunk", job.ref.ID, "err", err)
			}
			if err != nil && job.whole && r.sleep(repairRetry) == nil {
				r.add(job, func(error) {}) // the chunk cannot be read until a repair succeeds
				continue
			}
			job.finish(err)
		}
	}
}

func (j *repairJob) finish(err error) {
	for _, done := range j.done {
		done(err)
	}
	j.done = nil
}

// repair carries out a job of the queue. Entries are applied while it waits for peers, unless the file is
// incomplete: they must not be written to a file that is about to be replaced.
func (r *repairer) repair(job *repairJob) error {
	if !job.whole {
		return r.repairFromPeers(job, &r.applyMu)
	}
	r.applyMu.Lock()
	defer r.applyMu.Unlock()
	return r.repairOrMarkLost(job)
}

// heldLock is a no-op lock that replaces applyMu where the caller already holds it.
type heldLock struct{}

func (heldLock) Lock()   {}
func (heldLock) Unlock() {}

// repairOrMarkLost leaves a chunk with a usable file, in which the blocks that no peer can send now are marked as lost.
// Caller holds applyMu.
func (r *repairer) repairOrMarkLost(job *repairJob) error {
	repairWhileHeld.Reached()
	err := r.repairFromPeers(job, heldLock{})
	if lost, some := errors.AsType[*lostError](err); some {
		return r.giveUp(job, lost)
	}
	return err
}

// repairForApply repairs a chunk that op, a change of a committed entry, has found damaged. No later entry can be
// applied meanwhile, so it does not wait for absent peers: it marks the blocks that no peer can send now as lost, and a
// later repair fetches them.
//
// The exception is a block that op covers only in part, which cannot be written without its old content. For such a
// block the replica waits up to repairWaitLimit for absent peers. If none supplies it, op is shortened to leave the
// block out, and refusal is the error for the client.
func (r *repairer) repairForApply(op *backend.Op) (refusal, err error) {
	cause := op.Err
	if !r.replay.deletedAgain(op.Chunk.ID) {
		defer r.reportLoss(op.Chunk.ID, cause)
	}
	repairWhileHeld.Reached()
	job := &repairJob{ref: op.Chunk, vol: op.Volume}
	for begin := time.Now(); ; {
		err := r.repairFromPeers(job, heldLock{})
		lost, some := errors.AsType[*lostError](err)
		switch trial := *op; {
		case err == nil:
			return nil, nil
		case !some:
		case lost.whole && len(r.others()) == 0:
			op.Len, op.Data = 0, nil // keep the only copy: an operator may still salvage its content
			return cause, nil
		case !cutLost(&trial, lost.blocks):
			return nil, r.giveUp(job, lost)
		case lost.everywhere() || time.Since(begin) > repairWaitLimit:
			cutLost(op, lost.blocks)
			return lost, r.giveUp(job, lost)
		}
		r.setTrouble(problem.ReplicaFailed, "a damaged chunk cannot be repaired: %v", err)
		if err := r.sleep(repairRetry); err != nil {
			return nil, err
		}
	}
}

// reportLoss counts a missing file as damage, after its repair. A chunk that still has no file has no data on the peer
// either, so this replica had only deleted it ahead of its log.
func (r *repairer) reportLoss(id backend.ChunkID, cause error) {
	if _, exists := r.store.Age(id); exists {
		r.store.ConfirmLoss(cause)
	}
}

// repairFromPeers looks for damage, and tries to repair it each time that another peer has answered. It holds the lock
// applying only during a try, not while it waits for answers. If blocks are left, it returns a *lostError.
func (r *repairer) repairFromPeers(job *repairJob, applying sync.Locker) error {
	try := func(from []backend.ServerID) (*lostError, error) {
		applying.Lock()
		defer applying.Unlock()
		err := r.repairChunk(job, from)
		lost, _ := errors.AsType[*lostError](err)
		return lost, err
	}
	lost, err := try(nil)
	if lost == nil {
		return err
	}
	r.slog.Warn("repairing a chunk from its peers", "chunk", job.ref.ID, "blocks", len(lost.blocks), "whole", lost.whole)
	r.prop.sendCommitIndex()
	peers := job.from
	if len(peers) == 0 {
		peers = r.others()
	}
	var answered []backend.ServerID
	for server := range r.answering(r.ctx, peers, job.ref, job.vol, r.applied.Load()) {
		answered = append(answered, server)
		lost, err = try(answered)
		if lost == nil {
			return err
		}
	}
	if r.ctx.Err() != nil {
		return errClosing // the peers were not really asked
	}
	if len(job.differ) == 0 { // such blocks can be read
		r.lost.note(job, lost)
	}
	return lost
}

// repairChunk replaces the damaged blocks of a chunk by those of some peers. A peer has applied at
// least what is applied here. If it has applied more, reads of the chunk wait until this replica has
// done so too. If none has a good copy of a block, repairChunk returns a *lostError. Caller holds
// applyMu.
func (r *repairer) repairChunk(job *repairJob, from []backend.ServerID) error {
	ctx, cancel := context.WithTimeout(r.ctx, repairTimeout)
	defer cancel()
	bad, whole, err := r.damage(ctx, job)
	if err != nil {
		return err
	}
	if len(bad) == 0 {
		return r.healed(job)
	}
	r.resync.forget(job.ref.ID)
	found := copies{data: make(map[int][]byte), left: slices.Clone(bad), silent: r.others()}
	r.fetch(ctx, job, from, &found)
	lost := &lostError{chunk: job.ref.ID, blocks: found.left, whole: whole, found: &found}
	if len(found.left) == len(bad) {
		return lost
	}
	if whole {
		fileRepaired.Reached()
		err = r.replaceFile(ctx, job, &found)
	} else {
		blocksRepaired.Reached()
		r.gate.setFloor(job.ref.ID, noFloor)
		raise(&r.ceiling, found.upTo)
		err = r.patch(job, bad, &found)
		r.gate.setFloor(job.ref.ID, found.upTo)
		r.gate.recheck()
		if err == nil { // no entry would write the blocks again after a power cut
			err = r.flush([]backend.VolumeID{job.vol})
		}
	}
	switch {
	case err != nil:
		return err
	case len(found.left) > 0:
		lost.whole = false // the new file has chunkstore.LostBlock for the missing blocks
		return lost
	}
	return r.healed(job)
}

// replaceFile recreates the file of a chunk from the copies that were found. If that fails, the chunk cannot be read
// until a later repair succeeds.
func (r *repairer) replaceFile(ctx context.Context, job *repairJob, found *copies) error {
	r.gate.setFloor(job.ref.ID, noFloor)
	r.gate.rewrites.Add(1) // for exports that have not seen the floor
	raise(&r.ceiling, found.upTo)
	if err := r.rewrite(ctx, job, found); err != nil {
		job.whole = true
		return err
	}
	job.whole = false
	r.gate.setFloor(job.ref.ID, found.upTo)
	r.gate.recheck()
	return nil
}

// damage finds the blocks that have to be replaced. whole says that the file is of no use.
func (r *repairer) damage(ctx context.Context, job *repairJob) (blocks []int, whole bool, err error) {
	whole = job.whole || r.gate.unknown(job.ref.ID) // or an earlier try was interrupted
	if !whole {
		blocks, err = r.store.Damaged(ctx, job.ref, job.vol, nil)
		if errors.Is(err, backend.ErrChecksum) && r.replay.deletedAgain(job.ref.ID) {
			r.store.Unexpect(job.ref.ID)
			blocks, err = r.store.Damaged(ctx, job.ref, job.vol, nil)
		}
		whole = repairable(err)
	}
	if !whole {
		blocks = append(blocks, job.differ...)
		slices.Sort(blocks)
		return slices.Compact(blocks), false, err
	}
	blocks = make([]int, job.ref.Size/BlockBytes)
	for i := range blocks {
		blocks[i] = i
	}
	return blocks, true, nil
}

// copies are good copies of blocks.
type copies struct {
	// data has the content, nil for a hole.
	data map[int][]byte
	// upTo is the newest entry that one of them may be from.
	upTo uint64
	// unverified are the blocks that were unverified on the peer that sent them.
	unverified []int
	// left are the blocks that no peer had. errs says why, and silent are the peers that have not answered.
	left   []int
	errs   []error
	silent []backend.ServerID
}

// fetch reads the blocks that are left from one peer after the other, into memory.
func (r *repairer) fetch(ctx context.Context, job *repairJob, from []backend.ServerID, c *copies) {
	for _, server := range from {
		if len(c.left) == 0 {
			return
		}
		err := r.fetchFrom(ctx, server, job, c)
		if err != nil {
			c.errs = append(c.errs, fmt.Errorf("from %v: %w", server, err))
		}
		if err == nil || errors.Is(err, backend.ErrChecksum) {
			c.silent = slices.DeleteFunc(c.silent, func(id backend.ServerID) bool { return id == server })
		}
		c.left = slices.DeleteFunc(c.left, func(block int) bool { _, found := c.data[block]; return found })
	}
}

func (r *repairer) fetchFrom(ctx context.Context, server backend.ServerID, job *repairJob, c *copies) error {
	for at := 0; at < len(c.left); {
		first, n := c.left[at], 1
		for at+n < len(c.left) && c.left[at+n] == first+n {
			n++
		}
		at += n
		got := make(map[int][]byte)
		req := ExportRequest{Chunk: job.ref, Volume: job.vol, MinApplied: r.applied.Load(), First: first, Count: n, Lost: true}
		info, err := r.export(ctx, server, req, r.times.Peer, func(b Block) error {
			if b.Index < first || b.Index >= first+n || !b.Hole && len(b.Data) != BlockBytes {
				return fmt.Errorf("%w: block %d of %d bytes, asked for %d from %d", backend.ErrInvalid, b.Index, len(b.Data), n, first)
			}
			if !b.Hole {
				got[b.Index] = bytes.Clone(b.Data)
			}
			return nil
		})
		if err != nil {
			return err
		}
		for block := first; block < first+n; block++ {
			if data := got[block]; !bytes.Equal(data, chunkstore.LostBlock) {
				c.data[block] = data
				if isAmong(info.Unverified, block) {
					c.unverified = append(c.unverified, block)
				}
			}
		}
		c.upTo = max(c.upTo, info.Applied)
	}
	return nil
}

// patch replaces those of the bad blocks that were found.
func (r *repairer) patch(job *repairJob, bad []int, found *copies) error {
	w := blockWriter{space: r.space, ref: job.ref, vol: job.vol}
	for _, block := range bad {
		data, ok := found.data[block]
		if !ok {
			continue
		}
		if err := w.put(Block{Index: block, Hole: data == nil, Data: data}); err != nil {
			return err
		}
	}
	if err := w.flush(); err != nil {
		return err
	}
	return w.distrust(found.unverified)
}

// rewrite recreates the file of a chunk. Until the file is durable, a mark says that it is incomplete. Blocks that no
// peer had are marked as lost.
func (r *repairer) rewrite(ctx context.Context, job *repairJob, found *copies) error {
	if len(found.left) > 0 {
		if err := r.expectLosses(job); err != nil {
			return err
		}
	}
	if err := r.setRepairMark(job, true); err != nil {
		return err
	}
	if err := r.store.Delete(ctx, job.vol, []backend.ChunkRef{job.ref}); err != nil {
		return err
	}
	for _, block := range found.left {
		found.data[block] = chunkstore.LostBlock
	}
	w := blockWriter{space: r.space, ref: job.ref, vol: job.vol}
	for block := range int(job.ref.Size / BlockBytes) {
		if data := found.data[block]; data != nil {
			if err := w.put(Block{Index: block, Data: data}); err != nil {
				return err
			}
		}
	}
	if err := w.flush(); err != nil {
		return err
	}
	if err := w.distrust(found.unverified); err != nil {
		return err
	}
	if err := r.flush([]backend.VolumeID{job.vol}); err != nil {
		return err
	}
	return r.setRepairMark(job, false)
}

// MendRequest names blocks that differ from those of most replicas, though they match their checksums.
type MendRequest struct {
	Chunk  backend.ChunkRef
	Volume backend.VolumeID
	Blocks []int
	// From are the replicas that have the right ones.
	From []backend.ServerID
}

// mend implements Replica.Mend.
func (r *repairer) mend(ctx context.Context, req MendRequest) error {
	if err := req.Chunk.CheckRange(0, 0); err != nil {
		return err
	}
	for _, block := range req.Blocks {
		if block < 0 || int64(block) >= req.Chunk.Size/BlockBytes {
			return fmt.Errorf("%w: block %d of %v, which has %d", backend.ErrInvalid, block, req.Chunk.ID, req.Chunk.Size/BlockBytes)
		}
	}
	if info, exists := r.state.Chunks.Get(req.Chunk.ID); !exists || info.Volume != req.Volume {
		return nil // it was deleted meanwhile
	}
	return r.repairNow(ctx, &repairJob{ref: req.Chunk, vol: req.Volume, differ: req.Blocks, from: req.From})
}

package copyset

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// The leader reads from its own chunks (followerread.go has the rules for followers). Before and after each read, it checks that
//
//   - it still has the lease and the same leadership;
//   - no repair has put blocks into the chunk that are newer than what is applied;
//   - no changes are being repeated (see readGate);
//   - the read's epoch is the volume's newest.
//
// If a check fails for a temporary reason, the read is parked. The reader restarts it when the reason is gone, and
// refuses it when the leadership has ended.
//
// A lease relies on clocks, and may be wrong. So the answer to a read without backend.FlagTrusted also waits until a
// quorum has confirmed the leadership. The leader asks for that in parallel with the disk read, unless the client asks
// a backend.Voter itself.

const (
	// maxReads bounds the reads that wait or are under way.
	maxReads = 8192
	// maxRepairs is how often a read that finds damage is tried again.
	maxRepairs = 3
	// leaseRetry is the time between two tries to get a lease.
	leaseRetry = 10 * time.Millisecond
)

var (
	errParked   = errors.New("read waits")
	errTooMany  = fmt.Errorf("%w: too many reads wait in the copyset", backend.ErrOverload)
	readQueries = sync.Pool{New: func() any { return new(readQuery) }}
)

// readQuery is a read in progress. op is the client's operation, and q the operation on the store that serves it.
type readQuery struct {
	q  backend.Op
	r  *reader
	op *backend.Op
	// lead and redo are the leadership and readGate.redo at the start of the present try.
	lead *leadership
	redo uint64
	// repairs counts the repairs that this read has asked for. Invariant: repairs <= maxRepairs.
	repairs int
	// next links the parked reads.
	next *readQuery
	// unfinished counts the parts that have no outcome yet: the read itself, and its confirmation if it needs one. err
	// is the outcome of the read, and deposed says that the confirmation has failed.
	unfinished atomic.Int32
	err        error
	deposed    bool
}

// needsConfirmation says whether a read is answered only when a quorum has confirmed the leadership.
func (r *reader) needsConfirmation(op *backend.Op) bool {
	return !op.Flags.Has(backend.FlagTrusted) && op.After.IsZero() && !planted.TrustLease.Planted() && !r.net.Accepts(op.Voter)
}

// reader serves reads. Its goroutine restarts the parked ones.
type reader struct {
	*core
	prop     *proposer
	repairs  *repairer
	verifier *verifier

	// open counts the unanswered reads. Once close has set draining, answered wakes it when open reaches 0.
	open     atomic.Int32
	draining atomic.Bool
	answered waits.Broadcast

	// mu guards the fields below.
	mu sync.Mutex
	// parked is the head of the list of reads that wait for a recheck.
	parked *readQuery
	closed bool
	// fences has the epoch of the fence command that is under way for a volume.
	fences map[backend.VolumeID]backend.Epoch
}

// try reads if that needs no waiting. It does not confirm the leadership.
func (r *reader) try(op *backend.Op) bool {
	l := r.lead.Load()
	if op.Kind != backend.OpRead || r.refusal(op, l) != nil || op.Check() != nil || state.IsLayer(op.Chunk.ID) || op.Epoch == state.DeletedEpoch {
		return false
	}
	redo := r.gate.redo.Load()
	if r.readable(op, l, redo) != nil {
		return false
	}
	n := readQueries.Get().(*readQuery)
	n.prepare(op)
	done := r.tryRead(op, &n.q) && r.readable(op, l, redo) == nil
	if done {
		r.served(op, &n.q)
	}
	n.free()
	return done
}

// refusal returns an error if this replica, with the leadership l or none, does not have the role that a read asks for.
func (r *reader) refusal(op *backend.Op, l *leadership) error {
	switch {
	case op.After.IsZero() && l == nil:
		return r.notLeader()
	case !op.After.IsZero() && !r.hearsLeader():
		return errAskLeader
	}
	return nil
}

// served gives op the outcome of q, with which the store has served it.
func (r *reader) served(op, q *backend.Op) {
	op.Hole, op.Err = q.Hole, nil
	switch {
	case !op.After.IsZero():
		followerServes.Reached()
	case op.Flags.Has(backend.FlagTrusted):
		op.Applied = r.position()
	}
}

func (n *readQuery) prepare(op *backend.Op) {
	volume, _ := op.Volume.Split()
	n.q = backend.Op{
		Kind: backend.OpRead, Volume: volume, Epoch: state.StoreEpoch,
		Chunk: op.Chunk, Off: op.Off, Len: op.Len, Data: op.Data,
	}
}

// readHole serves a read of a chunk that does not exist according to the log, even if the store has
// a file of it.
func (r *reader) readHole(q *backend.Op) bool {
	if r.state.Chunks.Shown(q.Chunk.ID) {
		return false
	}
	clear(q.Data)
	q.Hole, q.Err = true, nil
	return true
}

func (n *readQuery) free() {
	*n = readQuery{}
	readQueries.Put(n)
}

// readable says whether a read may begin, or may return what it has read. It returns nil,
// errParked, or the error for the client.
func (r *reader) readable(op *backend.Op, l *leadership, redo uint64) error {
	if !op.After.IsZero() {
		return r.readableAtFollower(op, redo)
	}
	switch epoch := r.state.EpochFor(op); {
	case r.lead.Load() != l:
		return r.notLeader()
	case state.IsSnapshot(op.Volume) && !time.Now().Before(r.net.LeaseUntil()):
		return errParked // another leader may have made the snapshot
	case epoch > op.Epoch && !r.opts.Unfenced:
		return r.state.StaleEpoch(op.Volume, op.Epoch)
	case r.logFull.Load() && (epoch < op.Epoch || r.belowFloor(op.Chunk.ID)):
		return r.errLogFull()
	case epoch < op.Epoch && !r.opts.Unfenced,
		redo%2 == 1, r.gate.redo.Load() != redo,
		r.belowFloor(op.Chunk.ID),
		!time.Now().Before(r.net.LeaseUntil()):
		return errParked
	}
	return r.state.CheckFence(op)
}

func (r *reader) submit(op *backend.Op) {
	if r.open.Add(1) > maxReads {
		r.open.Add(-1)
		finish(op, errTooMany)
		return
	}
	n := readQueries.Get().(*readQuery)
	n.r, n.op = r, op
	if !r.needsConfirmation(op) {
		n.unfinished.Store(1)
		r.start(n)
		return
	}
	if op.Voter.Wanted {
		op.Voter.Server, op.Voter.Term = r.net.Voter()
	}
	n.unfinished.Store(2)
	r.net.AfterConfirmation(n)
	if r.try(op) {
		n.answer(nil)
	} else {
		r.start(n)
	}
}

// Confirmed implements raftnet.Confirmer.
func (n *readQuery) Confirmed(err error) {
	n.deposed = err != nil
	n.partDone()
}

// start sends a read to the store if it is readable, and otherwise parks or answers it. It
// may wait for the store's queue.
func (r *reader) start(n *readQuery) {
	l := r.lead.Load()
	if err := r.refusal(n.op, l); err != nil {
		n.answer(err)
		return
	}
	n.lead, n.redo = l, r.gate.redo.Load()
	switch err := r.readable(n.op, l, n.redo); err {
	case nil:
		n.read()
	case errParked:
		r.park(n)
	default:
		n.answer(err)
	}
}

// read submits the read to the store, or to a goroutine if the chunk has layers. It ends in OpDone.
func (n *readQuery) read() {
	r := n.r
	n.prepare(n.op)
	switch s := r.state.Layers.Shown(n.op.Chunk.ID); {
	case len(s) > 0:
		go func() { // reader.open counts it
			if !chunkstore.Gathers(n.op.Off, n.op.Len) || !r.gatherLayers(s, n.op, &n.q, true) {
				r.readLayers(s, n.op, &n.q, r.do)
			}
			n.OpDone(&n.q)
		}()
	case r.readHole(&n.q):
		n.OpDone(&n.q)
	default:
		n.q.Done = n
		r.store.Submit(&n.q)
	}
}

// OpDone implements backend.Completer. The store calls it when it has read.
func (n *readQuery) OpDone(*backend.Op) {
	if !n.op.After.IsZero() {
		n.doneAtFollower()
		return
	}
	r, err := n.r, n.q.Err
	if err == nil {
		err = r.readable(n.op, n.lead, n.redo)
	}
	switch {
	case err == nil:
		r.served(n.op, &n.q)
		n.answer(nil)
	case err == errParked:
		r.park(n)
	case errors.Is(err, chunkstore.ErrUnverified):
		go n.confirm() // reader.open counts it
	case n.q.Err != nil && repairable(n.q.Err) && n.repairs < maxRepairs:
		if err := r.repairs.lost.refusal(&n.q); err != nil {
			n.answer(err)
			return
		}
		n.repairs++
		r.repairs.request(n.q.Chunk, n.q.Volume, func(err error) {
			if lost, some := errors.AsType[*lostError](err); some && !lost.covers(&n.q) {
				err = nil // the blocks that this read needs were repaired
			}
			if err != nil && r.lead.Load() == n.lead {
				n.answer(err)
			} else {
				r.park(n)
			}
		})
	case n.q.Err != nil && r.lead.Load() != n.lead:
		n.answer(r.notLeader())
	default:
		n.answer(err)
	}
}

// answer gives the read its outcome. The caller must not touch n afterwards.
func (n *readQuery) answer(err error) {
	n.err = err
	n.partDone()
}

// partDone completes the operation once both the read and its confirmation have an outcome.
func (n *readQuery) partDone() {
	if n.unfinished.Add(-1) > 0 {
		return
	}
	r, op, err := n.r, n.op, n.err
	if n.deposed {
		err = r.notLeader()
	}
	n.free()
	finish(op, err)
	if r.open.Add(-1) == 0 && r.draining.Load() {
		r.answered.Wake()
	}
}

// park keeps a read until the next recheck. It also calls recheck itself, because the reason to
// wait may just have gone.
func (r *reader) park(n *readQuery) {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		n.answer(errClosing)
		return
	}
	n.next, r.parked = r.parked, n
	r.mu.Unlock()
	r.gate.recheck()
}

func (r *reader) takeParked() *readQuery {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.parked
	r.parked = nil
	return list
}

// run starts parked reads again.
func (r *reader) run() {
	for range waits.Each(r.ctx, r.gate.wake) {
		l := r.lead.Load()
		if l != nil && !time.Now().Before(r.net.LeaseUntil()) {
			r.renewLease(l)
		}
		r.restart(r.takeParked(), l)
	}
}

// restart starts the reads of a list that wait for nothing but the lease. It parks the others again, without a recheck.
func (r *reader) restart(list *readQuery, l *leadership) {
	for list != nil {
		n := list
		list, n.next = n.next, nil
		if l == nil || r.lead.Load() != l || !r.staysParked(n) {
			r.start(n)
			continue
		}
		r.mu.Lock()
		n.next, r.parked = r.parked, n
		r.mu.Unlock()
	}
	// If the reason to wait has gone meanwhile, there was a recheck, and the wake channel still has
	// its token.
}

// staysParked says whether a read must stay parked until the next recheck. If the read needs a fence command for its epoch,
// waits proposes one.
func (r *reader) staysParked(n *readQuery) bool {
	switch {
	case r.gate.redo.Load()%2 == 1:
		return true
	case r.logFull.Load():
		return false // it is refused
	case r.belowFloor(n.op.Chunk.ID):
		return true
	}
	if r.opts.Unfenced || r.state.EpochFor(n.op) >= n.op.Epoch {
		return false
	}
	return r.proposeFence(n.op.Volume, n.op.Epoch)
}

// proposeFence proposes a fence command for the epoch, unless one is under way.
func (r *reader) proposeFence(volume backend.VolumeID, epoch backend.Epoch) bool {
	r.mu.Lock()
	if r.fences[volume] >= epoch {
		r.mu.Unlock()
		return true
	}
	r.fences[volume] = epoch
	r.mu.Unlock()
	done := func(error) {
		r.mu.Lock()
		if r.fences[volume] == epoch {
			delete(r.fences, volume)
		}
		r.mu.Unlock()
		r.gate.recheck()
	}
	if err := r.prop.command(state.KindFence, 0, state.EncodeFence(volume, epoch), done); err != nil {
		done(err)
	}
	return true
}

// renewLease waits for a lease on behalf of all parked reads.
func (r *reader) renewLease(l *leadership) {
	if err := r.net.AwaitLease(l.Ctx); err != nil && l.Ctx.Err() == nil {
		r.slog.Debug("no lease", "err", err)
		if r.sleep(leaseRetry) == nil {
			r.gate.recheck()
		}
	}
}

// close answers the parked reads, and waits for those that the store is serving.
func (r *reader) close() {
	r.mu.Lock()
	r.closed = true
	list := r.parked
	r.parked = nil
	r.mu.Unlock()
	for list != nil {
		n := list
		list = n.next
		n.answer(errClosing)
	}
	r.draining.Store(true)
	for {
		answered := r.answered.Wait()
		if r.open.Load() == 0 {
			return
		}
		<-answered
	}
}

// confirm compares the read's unverified blocks with the other voters, and then restarts the read or fails it.
func (n *readQuery) confirm() {
	first, last := int(n.q.Off/BlockBytes), int((n.q.Off+n.q.Len-1)/BlockBytes)
	r := n.r
	err := r.verifier.confirmForRead(chunkPart{n.q.Chunk, n.q.Volume, first, last + 1 - first})
	if err != nil && r.lead.Load() == n.lead {
		n.answer(err)
		return
	}
	r.park(n)
}

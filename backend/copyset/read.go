package copyset

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
)

// The leader reads from its own chunks. Before and after it does, it checks that it still has the
// lease and the same leadership, that no repair has put blocks into the chunk that are newer than
// what is applied, that no changes are being repeated (see redo), and that it knows no newer
// epoch of the volume. If one of these fails, the read is parked. runReads starts it again when
// the reason is gone, and refuses it when the leadership has ended.

const (
	// maxReads bounds the reads that wait or are under way.
	maxReads = 8192
	// maxRepairs is how often a read that finds damage is tried again.
	maxRepairs = 3
	// leaseRetry is the time between two tries to get a lease.
	leaseRetry = 10 * time.Millisecond
)

// noFloor is the floor while it is not known how new the chunk's blocks are.
const noFloor = ^uint64(0)

var (
	errParked   = errors.New("read waits")
	errTooMany  = fmt.Errorf("%w: too many reads wait in the copyset", backend.ErrOverload)
	readQueries = sync.Pool{New: func() any { return new(readQuery) }}
)

// readQuery is a read under way: the operation of a client, and the one on the store that serves
// it.
type readQuery struct {
	q       backend.Op
	r       *Replica
	op      *backend.Op
	lead    *leadership
	redo    uint64
	repairs int
	next    *readQuery
}

// readers has the parked reads, and what they wait for.
type readers struct {
	// open counts the reads that are not answered. While the replica closes, answered wakes close
	// for each that is.
	open     atomic.Int32
	closing  atomic.Bool
	answered raftgroup.Broadcast

	mu sync.Mutex
	// parked is the list of reads that wait. recheck makes runReads look at them again.
	parked *readQuery
	wake   chan struct{}
	closed bool
	// floors are the chunks with blocks that may be newer than what is applied. Reads wait until
	// applied has reached the floor.
	floors    map[backend.ChunkID]uint64
	hasFloors atomic.Bool
	// fences has the epoch of the fence command that is under way for a volume.
	fences map[backend.VolumeID]backend.Epoch
}

func (s *readers) init() {
	s.wake = make(chan struct{}, 1)
	s.floors = make(map[backend.ChunkID]uint64)
	s.fences = make(map[backend.VolumeID]backend.Epoch)
}

// recheck makes runReads check the parked reads again.
func (s *readers) recheck() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *readers) floored() bool { return s.hasFloors.Load() }

// setFloor makes reads of a chunk wait until an index is applied, or with noFloor until the next
// setFloor.
func (s *readers) setFloor(id backend.ChunkID, floor uint64) {
	s.mu.Lock()
	s.floors[id] = floor
	s.hasFloors.Store(true)
	s.mu.Unlock()
}

// below says whether a chunk's floor is above applied, and forgets one that is not.
func (s *readers) below(id backend.ChunkID, applied uint64) bool {
	if !s.hasFloors.Load() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	floor, ok := s.floors[id]
	if !ok {
		return false
	}
	if floor > applied {
		return true
	}
	delete(s.floors, id)
	s.hasFloors.Store(len(s.floors) > 0)
	return false
}

// Try serves a read if that needs no waiting. Otherwise it returns false and does nothing.
func (r *Replica) Try(op *backend.Op) bool {
	l := r.lead.Load()
	if op.Kind != backend.OpRead || l == nil || op.Check() != nil || isLayer(op.Chunk.ID) || op.Epoch == deletedEpoch {
		return false
	}
	redo := r.redo.Load()
	if r.readable(op, l, redo) != nil {
		return false
	}
	n := readQueries.Get().(*readQuery)
	n.prepare(op)
	done := r.tryRead(op, &n.q) && r.readable(op, l, redo) == nil
	if done {
		op.Hole, op.Err = n.q.Hole, nil
	}
	n.free()
	return done
}

func (n *readQuery) prepare(op *backend.Op) {
	volume, _ := op.Volume.Split()
	n.q = backend.Op{
		Kind: backend.OpRead, Volume: volume, Epoch: storeEpoch,
		Chunk: op.Chunk, Off: op.Off, Len: op.Len, Data: op.Data,
	}
}

// readHole serves a read of a chunk that does not exist according to the log, even if the store has
// a file of it.
func (r *Replica) readHole(q *backend.Op) bool {
	if r.chunks.shown(q.Chunk.ID) {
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
func (r *Replica) readable(op *backend.Op, l *leadership, redo uint64) error {
	switch epoch := r.epochFor(op); {
	case r.lead.Load() != l:
		return r.notLeader()
	case isSnapshot(op.Volume) && !time.Now().Before(r.net.LeaseUntil()):
		return errParked // another leader may have made the snapshot
	case epoch > op.Epoch && !r.opts.Unfenced:
		return r.staleEpoch(op.Volume, op.Epoch)
	case r.logFull.Load() && (epoch < op.Epoch || r.belowFloor(op.Chunk.ID)):
		return r.errLogFull()
	case epoch < op.Epoch && !r.opts.Unfenced,
		redo%2 == 1, r.redo.Load() != redo,
		r.belowFloor(op.Chunk.ID),
		!time.Now().Before(r.net.LeaseUntil()):
		return errParked
	}
	return nil
}

func (r *Replica) submitRead(op *backend.Op) {
	if r.reads.open.Add(1) > maxReads {
		r.reads.open.Add(-1)
		finish(op, errTooMany)
		return
	}
	n := readQueries.Get().(*readQuery)
	n.r, n.op = r, op
	r.startRead(n)
}

// submitBarrier completes operations that have nothing to do once their epoch is admitted:
// flushes, because everything acknowledged is durable, and changes of length 0.
func (r *Replica) submitBarrier(op *backend.Op) {
	switch epoch := r.volumes.epochOf(op.Volume); {
	case r.opts.Unfenced || op.Epoch == epoch || isSnapshot(op.Volume):
		finish(op, nil)
	case op.Epoch < epoch:
		finish(op, r.staleEpoch(op.Volume, op.Epoch))
	case r.logFull.Load():
		finish(op, r.errLogFull())
	default:
		err := r.prop.command(kindFence, 0, encodeFence(op.Volume, op.Epoch), func(err error) { finish(op, err) })
		if err != nil {
			finish(op, r.notLeader())
		}
	}
}

// startRead sends a read to the store if it is readable, and otherwise parks or answers it. It
// may wait for the store's queue.
func (r *Replica) startRead(n *readQuery) {
	l := r.lead.Load()
	if l == nil {
		n.answer(r.notLeader())
		return
	}
	n.lead, n.redo = l, r.redo.Load()
	switch err := r.readable(n.op, l, n.redo); err {
	case nil:
		n.read()
	case errParked:
		r.park(n)
	default:
		n.answer(err)
	}
}

// read has the store read, and ends with OpDone.
func (n *readQuery) read() {
	r := n.r
	n.prepare(n.op)
	switch s := r.layers.shown(n.op.Chunk.ID); {
	case len(s) > 0:
		go func() { // readers.open counts it
			r.readLayers(s, n.op, &n.q, r.do)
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
	r, err := n.r, n.q.Err
	if err == nil {
		err = r.readable(n.op, n.lead, n.redo)
	}
	switch {
	case err == nil:
		n.op.Hole = n.q.Hole
		n.answer(nil)
	case err == errParked:
		r.park(n)
	case errors.Is(err, chunkstore.ErrUnverified):
		go n.confirm() // readers.open counts it
	case n.q.Err != nil && errors.Is(n.q.Err, backend.ErrChecksum) && r.lost.covers(&n.q):
		n.answer(n.q.Err)
	case n.q.Err != nil && repairable(n.q.Err) && n.repairs < maxRepairs:
		n.repairs++
		r.repairs.request(n.q.Chunk, n.q.Volume, func(err error) {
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

// answer completes the read. Nothing touches n afterwards.
func (n *readQuery) answer(err error) {
	r, op := n.r, n.op
	n.free()
	finish(op, err)
	if r.reads.open.Add(-1) == 0 && r.reads.closing.Load() {
		r.reads.answered.Wake()
	}
}

// park keeps a read until the next recheck. It also calls recheck itself, because the reason to
// wait may just have gone.
func (r *Replica) park(n *readQuery) {
	s := &r.reads
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		n.answer(errClosing)
		return
	}
	n.next, s.parked = s.parked, n
	s.mu.Unlock()
	s.recheck()
}

func (s *readers) takeParked() *readQuery {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.parked
	s.parked = nil
	return list
}

// runReads starts parked reads again.
func (r *Replica) runReads() {
	for {
		select {
		case <-r.reads.wake:
		case <-r.closing:
			return
		}
		l := r.lead.Load()
		if l != nil && !time.Now().Before(r.net.LeaseUntil()) {
			r.renewLease(l)
		}
		r.restart(r.reads.takeParked(), l)
	}
}

// restart starts the reads of a list that wait for nothing but the lease. It parks the others
// again, without a recheck.
func (r *Replica) restart(list *readQuery, l *leadership) {
	for list != nil {
		n := list
		list, n.next = n.next, nil
		if l == nil || r.lead.Load() != l || !r.waits(n) {
			r.startRead(n)
			continue
		}
		r.reads.mu.Lock()
		n.next, r.reads.parked = r.reads.parked, n
		r.reads.mu.Unlock()
	}
	// If the reason to wait has gone meanwhile, there was a recheck, and the wake channel still has
	// its token.
}

// waits says whether a read waits for something that ends with a recheck. If that is a fence
// command, waits proposes it.
func (r *Replica) waits(n *readQuery) bool {
	switch {
	case r.redo.Load()%2 == 1:
		return true
	case r.logFull.Load():
		return false // it is refused
	case r.belowFloor(n.op.Chunk.ID):
		return true
	}
	if r.opts.Unfenced || r.epochFor(n.op) >= n.op.Epoch {
		return false
	}
	return r.proposeFence(n.op.Volume, n.op.Epoch)
}

// proposeFence proposes a fence command for the epoch, unless one is under way.
func (r *Replica) proposeFence(volume backend.VolumeID, epoch backend.Epoch) bool {
	s := &r.reads
	s.mu.Lock()
	if s.fences[volume] >= epoch {
		s.mu.Unlock()
		return true
	}
	s.fences[volume] = epoch
	s.mu.Unlock()
	done := func(error) {
		s.mu.Lock()
		if s.fences[volume] == epoch {
			delete(s.fences, volume)
		}
		s.mu.Unlock()
		s.recheck()
	}
	if err := r.prop.command(kindFence, 0, encodeFence(volume, epoch), done); err != nil {
		done(err)
	}
	return true
}

// renewLease waits for a lease on behalf of all parked reads.
func (r *Replica) renewLease(l *leadership) {
	if err := r.net.AwaitLease(l.Ctx); err != nil && l.Ctx.Err() == nil {
		r.slog.Debug("no lease", "err", err)
		if r.sleep(leaseRetry) == nil {
			r.reads.recheck()
		}
	}
}

// close answers the parked reads, and waits for those that the store is serving.
func (s *readers) close() {
	s.mu.Lock()
	s.closed = true
	list := s.parked
	s.parked = nil
	s.mu.Unlock()
	for list != nil {
		n := list
		list = n.next
		n.answer(errClosing)
	}
	s.closing.Store(true)
	for {
		answered := s.answered.Wait()
		if s.open.Load() == 0 {
			return
		}
		<-answered
	}
}

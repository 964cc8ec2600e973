package copyset

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/bulk"
	"github.com/opencurve/curve-nbd/storage/copyset/brake"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

const (
	// maxPendingOps and maxPendingBytes bound the operations that a leader has accepted and not
	// answered. It refuses more with ErrOverload.
	maxPendingOps   = 8192
	maxPendingBytes = 64 << 20
	// maxInFlight is less than the depth of raft's queue (maxBatch in package raftnode), so that proposing an entry
	// never waits.
	maxInFlight = 24
	// smallEntry is the size in bytes below which raft's fixed overhead per entry exceeds the cost of the payload.
	smallEntry = 64 << 10
	// announceAfter is how long a leader waits for another entry, after a large one, before it proposes a barrier (an
	// empty entry). Raft alone tells the followers of the commit 200 to 400 ms later. By then the large entry may have
	// left their cache, and they would have to read it back from disk.
	announceAfter = 10 * time.Millisecond
)

// proposal is a raft entry that this leader has created, from its construction until it is applied.
type proposal struct {
	// number identifies the entry when it is committed. proposeOne sets it.
	number uint64
	kind   state.Kind
	data   []byte
	// ops are the operations of a batch, in order.
	ops []*backend.Op
	// count is the header's count for a command that is not a batch, such as the number of chunks in a delete.
	count int
	// done, unless nil, gets the outcome of a command that is not a batch.
	done func(error)
}

var proposals = sync.Pool{New: func() any { return new(proposal) }}

func (p *proposal) free() {
	clear(p.ops)
	*p = proposal{ops: p.ops[:0]}
	proposals.Put(p)
}

func (p *proposal) finish(err error) {
	for _, op := range p.ops {
		finish(op, err)
	}
	if p.done != nil {
		p.done(err)
	}
	p.free()
}

// proposer batches operations into raft entries.
//
// A raft round costs about the same for one write as for twenty, but a batching timer would delay a lone write. So the
// proposer limits the entries in flight instead, and operations that arrive meanwhile share the next entry. An entry
// below smallEntry is proposed when nothing is in flight, and a larger one when fewer than Options.InFlight are.
// Full entries, which accept no more operations, have a higher limit: see inFlightLimit.
type proposer struct {
	*core
	// origin is a random tag in this proposer's commands, by which it recognises them when they are committed. It is
	// constant.
	origin uint64

	// mu guards the fields below.
	mu sync.Mutex
	// leading says that raft has elected this replica. opened says that operations are accepted. paused says that they
	// are accepted but not proposed, as during a leadership transfer. Invariant: opened implies leading.
	leading, opened, paused bool
	// number is that of the last entry that was proposed.
	number uint64
	// queue has the full entries that wait to be proposed, oldest first.
	queue []*proposal
	// building is the batch that still takes operations, or nil. It follows the entries in queue.
	building *proposal
	// inflight has the entries that are proposed and not yet committed, in no order.
	inflight []*proposal
	// lastProgress is when a change was last committed or answered, or when the proposer last stopped being idle.
	lastProgress time.Time
	// ops and bytes count the operations that are accepted and not yet answered. Invariant: ops <= maxPendingOps.
	ops   int
	bytes int64
	// lastSize is the size of the last batch, as a guess for the next one.
	lastSize int
	// announce is the timer for announceAfter. announced is the value of number when the timer was set.
	announce  *time.Timer
	announced uint64
	// idle is closed when nothing is in flight. It is nil if nobody waits for that.
	idle chan struct{}
	// delays has the volumes whose changes must wait because a snapshot of them is being made.
	delays map[backend.VolumeID]delay
	// brake limits the rate of entries. braking says that a timer waits for the end of its pause.
	brake   brake.Brake
	braking bool
}

var errOverload = fmt.Errorf("%w: too many changes wait in the copyset", backend.ErrOverload)

// add accepts a change. A large write is an entry of its own, in the buffer into which it was received.
func (p *proposer) add(op *backend.Op) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.opened:
		return backend.ErrNotLeader
	case p.ops >= maxPendingOps || p.bytes+op.Len > maxPendingBytes && op.Kind == backend.OpWrite:
		return errOverload
	case p.delayedLocked(op.Volume):
		return errDelayed
	}
	if p.ops == 0 && len(p.inflight) == 0 {
		p.lastProgress = time.Now()
	}
	if op.Kind == backend.OpWrite && len(op.Data) >= bulk.MinBytes {
		b := proposals.Get().(*proposal)
		b.kind, b.ops = state.KindBatch, append(b.ops, op)
		b.data = bulk.Prepend(state.AppendOpHeader(state.NewCommand(0), op), op.Data)
		p.endBatch()
		p.queue = append(p.queue, b)
	} else {
		p.addToBatch(op)
	}
	p.ops++
	p.bytes += payload(op)
	p.proposeQueued()
	return nil
}

// addToBatch copies op into the entry under construction. Caller holds mu.
func (p *proposer) addToBatch(op *backend.Op) {
	size := state.EncodedOp(op)
	if b := p.building; b != nil && (len(b.ops) >= state.MaxBatchOps || len(b.data)+size > state.MaxBatchBytes) {
		p.endBatch()
	}
	if p.building == nil {
		if p.paused || len(p.inflight) > 0 { // more will follow
			size = max(size, p.lastSize)
		}
		p.building = proposals.Get().(*proposal)
		p.building.kind, p.building.data = state.KindBatch, state.NewCommand(size)
	}
	b := p.building
	b.data, b.ops = state.AppendOp(b.data, op), append(b.ops, op)
}

// endBatch queues the entry under construction, if there is one. Caller holds mu.
func (p *proposer) endBatch() {
	if p.building != nil {
		p.queue, p.building = append(p.queue, p.building), nil
	}
}

func payload(op *backend.Op) int64 { return int64(len(op.Data)) }

// command queues a command that is not a batch, behind all changes accepted so far. done gets its outcome.
func (p *proposer) command(kind state.Kind, count int, data []byte, done func(error)) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.opened {
		return backend.ErrNotLeader
	}
	b := proposals.Get().(*proposal)
	b.kind, b.count, b.data, b.done = kind, count, data, done
	p.endBatch()
	p.queue = append(p.queue, b)
	p.proposeQueued()
	return nil
}

// begin starts a leadership by proposing its barrier.
func (p *proposer) begin(done func(error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.leading = true
	p.proposeBarrier(done)
}

// sendCommitIndex proposes a barrier on a leader, so that the followers learn the commit index now,
// and not with the next change.
func (p *proposer) sendCommitIndex() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leading && len(p.inflight) <= maxInFlight {
		p.proposeBarrier(nil)
	}
}

// barrier proposes an entry that does nothing, and calls done when it is applied here or has failed.
func (p *proposer) barrier(done func(error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.leading {
		done(backend.ErrNotLeader)
		return
	}
	p.proposeBarrier(done)
}

// open makes the proposer accept operations, unless the leadership has ended already.
func (p *proposer) open() {
	p.mu.Lock()
	p.opened = p.leading
	p.mu.Unlock()
}

// proposeQueued proposes as many entries as may be in flight. Caller holds mu.
func (p *proposer) proposeQueued() {
	for !p.paused && len(p.inflight) < p.inFlightLimit() && !p.braked() {
		var b *proposal
		switch {
		case len(p.queue) > 0:
			b = p.queue[0]
			p.queue[0] = nil
			p.queue = p.queue[1:]
			if len(p.queue) == 0 {
				p.queue = p.queue[:0:0]
			}
		case p.building != nil && (len(p.inflight) == 0 || len(p.building.data) >= smallEntry):
			b, p.building = p.building, nil
			p.lastSize = len(b.data)
		default:
			return
		}
		p.proposeOne(b)
	}
}

// inFlightLimit returns how many entries may be in flight. The limit is higher if the next entry is full: that
// entry gains nothing by waiting, and a sequential writer keeps only one copyset busy. Caller holds mu.
func (p *proposer) inFlightLimit() int {
	if len(p.queue) > 0 {
		return min(4*p.opts.InFlight, maxInFlight)
	}
	return p.opts.InFlight
}

// proposeOne proposes one entry. Caller holds mu.
func (p *proposer) proposeOne(b *proposal) {
	p.number++
	b.number = p.number
	count := b.count
	if b.kind == state.KindBatch {
		count = len(b.ops)
	}
	state.SealCommand(b.data, b.kind, count, p.origin, b.number)
	if p.ops == 0 && len(p.inflight) == 0 {
		p.lastProgress = time.Now()
	}
	p.inflight = append(p.inflight, b)
	p.brake.Wrote(len(b.data))
	// The future is not awaited: the state machine answers the entries that are applied, and depose fails all others.
	p.node.Propose(b.data)
}

// committed returns the proposal of a command that raft has committed, nil if it is not in flight
// here. The next entry may then be proposed.
func (p *proposer) committed(c *state.Command) *proposal {
	if c.Origin != p.origin {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, b := range p.inflight {
		if b.number != c.Number {
			continue
		}
		last := len(p.inflight) - 1
		p.inflight[i], p.inflight[last] = p.inflight[last], nil
		p.inflight = p.inflight[:last]
		large := len(b.data) >= smallEntry
		b.data = nil // raft owns the buffer now
		p.lastProgress = time.Now()
		p.proposeQueued()
		// Until followers have applied a fence, they refuse the new owner's reads, and serve the old one's.
		if (large || c.Kind == state.KindFence || c.Kind == state.KindFenceChunks) && len(p.inflight) == 0 {
			p.announceSoon()
		}
		p.signalIdle()
		return b
	}
	return nil
}

// announceSoon proposes a barrier after announceAfter, so that the followers learn the commit index, unless another
// entry is proposed first. Caller holds mu.
func (p *proposer) announceSoon() {
	p.announced = p.number
	if p.announce != nil {
		p.announce.Reset(announceAfter)
		return
	}
	p.announce = time.AfterFunc(announceAfter, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.leading && !p.paused && p.number == p.announced {
			p.proposeBarrier(nil)
		}
	})
}

// proposeBarrier proposes an entry that does nothing. Caller holds mu.
func (p *proposer) proposeBarrier(done func(error)) {
	b := proposals.Get().(*proposal)
	b.kind, b.data, b.done = state.KindBarrier, state.NewCommand(0), done
	p.proposeOne(b)
}

func (p *proposer) signalIdle() {
	if len(p.inflight) == 0 && p.idle != nil {
		close(p.idle)
		p.idle = nil
	}
}

// answered subtracts completed operations from ops and bytes.
func (p *proposer) answered(ops int, bytes int64) {
	p.mu.Lock()
	p.lastProgress = time.Now()
	p.ops -= ops
	p.bytes -= bytes
	p.mu.Unlock()
}

// pause stops proposing entries, or resumes it. Accepted operations wait.
func (p *proposer) pause(on bool) {
	p.mu.Lock()
	p.paused = on
	if p.leading {
		p.proposeQueued()
	}
	p.mu.Unlock()
}

// drained returns a channel that is closed once nothing is in flight.
func (p *proposer) drained() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.idle == nil {
		p.idle = make(chan struct{})
	}
	idle := p.idle
	p.signalIdle()
	return idle
}

// depose ends a leadership. It fails the entries in flight with err, and returns those that were
// never proposed.
func (p *proposer) depose(err error) (unsent []*proposal) {
	p.mu.Lock()
	p.leading, p.opened = false, false
	sent := p.inflight
	unsent = p.queue
	if p.building != nil {
		unsent = append(unsent, p.building)
	}
	p.inflight, p.queue, p.building = nil, nil, nil
	p.signalIdle()
	p.mu.Unlock()
	p.reject(sent, err)
	return unsent
}

// reject answers proposals that will not be applied here.
func (p *proposer) reject(list []*proposal, err error) {
	for _, b := range list {
		ops, bytes := len(b.ops), int64(0)
		for _, op := range b.ops {
			bytes += payload(op)
		}
		b.finish(err)
		p.answered(ops, bytes)
	}
}

// close fails all proposals: those in flight with errInFlight, and those never proposed with errUnsent.
func (p *proposer) close(errInFlight, errUnsent error) { p.reject(p.depose(errInFlight), errUnsent) }

// stuck implements Replica.Stuck.
func (p *proposer) stuck() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.leading || p.ops == 0 && len(p.inflight) == 0 {
		return 0
	}
	return time.Since(p.lastProgress)
}

// drain is a raftnode.Drain. Operations that arrive meanwhile wait.
func (p *proposer) drain(ctx context.Context) (resume func(), err error) {
	p.pause(true)
	select {
	case <-p.drained():
	case <-ctx.Done():
		err = ctx.Err()
	}
	return func() {
		p.pause(false)
		p.gate.recheck() // reads may have waited for the lease
	}, err
}

// commit proposes a command, waits until it is applied, and returns its outcome.
func (p *proposer) commit(ctx context.Context, kind state.Kind, count int, data []byte) error {
	done, err := p.beginCommand(kind, count, data)
	if err != nil {
		return err
	}
	return p.awaitCommand(ctx, done)
}

func (p *proposer) beginCommand(kind state.Kind, count int, data []byte) (<-chan error, error) {
	if p.logFull.Load() {
		return nil, p.errLogFull()
	}
	done := make(chan error, 1)
	if err := p.command(kind, count, data, func(err error) { done <- err }); err != nil {
		return nil, p.notLeader()
	}
	return done, nil
}

func (p *proposer) awaitCommand(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-p.logFilled.Wait():
		return fmt.Errorf("%w: the entry waits for space in the log", backend.ErrOutcomeUnknown)
	case <-ctx.Done():
		return ctx.Err()
	}
}

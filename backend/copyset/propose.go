package copyset

import (
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// maxPendingOps and maxPendingBytes bound the operations that a leader has accepted and not
	// answered. It refuses more with ErrOverload.
	maxPendingOps   = 8192
	maxPendingBytes = 64 << 20
	// maxInFlight is less than the depth of raft's queue (raftnode.MaxBatch), so that proposing an
	// entry never waits.
	maxInFlight = 24
	// smallEntry is the size in bytes below which an entry costs raft more than its payload does.
	smallEntry = 64 << 10
)

// proposal is a raft entry that this replica builds, queues, has in flight, and at last applies.
type proposal struct {
	number uint64
	kind   commandKind
	data   []byte
	// ops are the operations of a batch, in order.
	ops []*backend.Op
	// count is the number of chunks in a delete.
	count int
	// done gets the outcome of any other command.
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

// proposer batches operations into raft entries. There is no timer: it proposes an entry as soon
// as fewer than limit are in flight, a small one as soon as none is. Operations that come meanwhile
// share the next one.
type proposer struct {
	// send hands an entry to raft.
	send func(data []byte)
	// origin tags this process's commands.
	origin uint64
	limit  int

	// mu guards the fields below.
	mu sync.Mutex
	// leading: raft was elected. opened: operations are accepted. paused: they are accepted, but
	// not proposed.
	leading, opened, paused bool
	number                  uint64
	// queue has the complete entries that wait; building is the next one.
	queue    []*proposal
	building *proposal
	inflight []*proposal
	// progress is when a change was last committed or answered, or when the first one came after all
	// were answered.
	progress time.Time
	// ops and bytes count the operations that are accepted and not answered.
	ops   int
	bytes int64
	// lastSize is the size of the last batch, as a guess for the next one.
	lastSize int
	// idle is closed when nothing is in flight. It is nil if nobody waits for that.
	idle chan struct{}
	// delays has the volumes of which a snapshot is being made.
	delays map[backend.VolumeID]delay
}

func (p *proposer) init(origin uint64, limit int, send func([]byte)) {
	p.origin, p.limit, p.send = origin, limit, send
	p.delays = make(map[backend.VolumeID]delay)
}

// propose gives an entry to raft, and does not wait for the future: the state machine answers the
// entries that are applied, deposed fails all others.
func (r *Replica) propose(data []byte) {
	r.node.Propose(data)
}

var errOverload = fmt.Errorf("%w: too many changes wait in the copyset", backend.ErrOverload)

// submitChange accepts a change. The caller has checked that this replica is ready.
func (r *Replica) submitChange(op *backend.Op) {
	if err := checkChange(op); err != nil {
		finish(op, err)
		return
	}
	if op.Epoch < r.volumes.epochOf(op.Volume) && !r.opts.Unfenced {
		finish(op, r.staleEpoch(op.Volume, op.Epoch))
		return
	}
	if r.logFull.Load() {
		finish(op, r.errLogFull())
		return
	}
	if r.full.Load() && !freesSpace(op) {
		finish(op, fmt.Errorf("%w: %v takes no changes until space is freed on its chunkservers", backend.ErrNoSpace, r.opts.ID))
		return
	}
	if len(r.lacking(op)) > 0 {
		r.submitLater(op)
		return
	}
	switch err := r.prop.add(op); err {
	case nil:
	case errDelayed:
		r.submitLater(op)
	case backend.ErrNotLeader:
		finish(op, r.notLeader())
	default:
		finish(op, err)
	}
}

func freesSpace(op *backend.Op) bool {
	return op.Kind == backend.OpTrim || op.Kind == backend.OpZero && !op.Flags.Has(backend.FlagNoHole)
}

// add copies op into the entry under construction.
func (p *proposer) add(op *backend.Op) error {
	size := encodedOp(op)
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
	b := p.building
	if b != nil && (len(b.ops) >= maxBatchOps || len(b.data)+size > maxBatchBytes) {
		p.queue = append(p.queue, b)
		b = nil
	}
	if b == nil {
		b = proposals.Get().(*proposal)
		b.kind = kindBatch
		room := size
		if p.paused || len(p.inflight) >= p.limit || len(p.inflight) > 0 && size < smallEntry { // more will follow
			room = max(room, min(p.lastSize, maxBatchBytes))
		}
		b.data = newCommand(room)
		p.building = b
	}
	if p.ops == 0 && len(p.inflight) == 0 {
		p.progress = time.Now()
	}
	b.data = appendOp(b.data, op)
	b.ops = append(b.ops, op)
	p.ops++
	p.bytes += payload(op)
	p.proposeQueued()
	return nil
}

func payload(op *backend.Op) int64 { return int64(len(op.Data)) }

// command accepts a command that is not a batch. done gets its outcome.
func (p *proposer) command(kind commandKind, count int, data []byte, done func(error)) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.opened {
		return backend.ErrNotLeader
	}
	b := proposals.Get().(*proposal)
	b.kind, b.count, b.data, b.done = kind, count, data, done
	if p.building != nil {
		p.queue = append(p.queue, p.building)
		p.building = nil
	}
	p.queue = append(p.queue, b)
	p.proposeQueued()
	return nil
}

// begin starts a leadership by proposing its barrier.
func (p *proposer) begin(done func(error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.leading = true
	b := proposals.Get().(*proposal)
	b.kind, b.data, b.done = kindBarrier, newCommand(0), done
	p.proposeOne(b)
}

// sendCommitIndex proposes a barrier on a leader, so that the followers learn the commit index now,
// and not with the next change.
func (p *proposer) sendCommitIndex() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.leading || len(p.inflight) > maxInFlight {
		return
	}
	b := proposals.Get().(*proposal)
	b.kind, b.data = kindBarrier, newCommand(0)
	p.proposeOne(b)
}

// open accepts operations from now on.
func (p *proposer) open() {
	p.mu.Lock()
	p.opened = p.leading
	p.mu.Unlock()
}

// proposeQueued proposes as many entries as may be in flight. Caller holds mu.
func (p *proposer) proposeQueued() {
	for !p.paused && len(p.inflight) < p.limit {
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
		default:
			return
		}
		p.proposeOne(b)
	}
}

// proposeOne proposes one entry. Caller holds mu.
func (p *proposer) proposeOne(b *proposal) {
	p.number++
	b.number = p.number
	count := b.count
	if b.kind == kindBatch {
		count = len(b.ops)
		p.lastSize = len(b.data)
	}
	sealCommand(b.data, b.kind, count, p.origin, b.number)
	if p.ops == 0 && len(p.inflight) == 0 {
		p.progress = time.Now()
	}
	p.inflight = append(p.inflight, b)
	p.send(b.data)
}

// committed returns the proposal of a command that raft has committed, nil if it is not in flight
// here. The next entry may then be proposed.
func (p *proposer) committed(c *command) *proposal {
	if c.origin != p.origin {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, b := range p.inflight {
		if b.number != c.number {
			continue
		}
		last := len(p.inflight) - 1
		p.inflight[i], p.inflight[last] = p.inflight[last], nil
		p.inflight = p.inflight[:last]
		b.data = nil // raft's now
		p.progress = time.Now()
		p.proposeQueued()
		p.signalIdle()
		return b
	}
	return nil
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
	p.progress = time.Now()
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
	p.fail(sent, err)
	return unsent
}

// fail answers proposals that will not be applied here.
func (p *proposer) fail(list []*proposal, err error) {
	for _, b := range list {
		ops, bytes := len(b.ops), int64(0)
		for _, op := range b.ops {
			bytes += payload(op)
		}
		b.finish(err)
		p.answered(ops, bytes)
	}
}

// close fails all proposals: those in flight with unknown, the others with undone.
func (p *proposer) close(unknown, undone error) { p.fail(p.depose(unknown), undone) }

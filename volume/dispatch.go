package volume

import (
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// dispatcher sends pieces to the backend. Each worker owns some copysets, and sends their pieces in order. If the
// backend is replicated, further workers resend the operations that the router retries.
type dispatcher struct {
	*common
	dispatch []*queue[*piece]
	resend   []*queue[*route.Operation] // only for a replicated backend
	senders  sync.WaitGroup
}

// start starts the dispatch workers.
func (d *dispatcher) start() {
	for range dispatchWorkers {
		q := newQueue[*piece]()
		d.dispatch = append(d.dispatch, q)
		d.senders.Go(func() { d.dispatchRun(q) })
		if d.replicated() {
			again := newQueue[*route.Operation]()
			d.resend = append(d.resend, again)
			d.senders.Go(func() { resendRun(again) })
		}
	}
}

// stop ends the workers, after the last piece is complete.
func (d *dispatcher) stop() {
	for _, q := range d.dispatch {
		q.close()
	}
	for _, q := range d.resend {
		q.close()
	}
	d.senders.Wait()
}

// outbox collects the pieces that a split worker has made, by dispatch worker. They are handed over together, so that a
// burst needs only one reading of the clock, and one lock and wake-up for each worker.
type outbox struct {
	pieces [dispatchWorkers][]*piece
	count  int
}

// worker is the dispatch worker that owns the piece's copyset.
func (p *piece) worker() int { return int(p.op.Chunk.Copyset % dispatchWorkers) }

// stage initializes p for an operation at an offset of the volume, adds it to the pending count of r, and appends it to out.
func (d *dispatcher) stage(r *Request, p *piece, op backend.Op, off int64, out *outbox) {
	op.Volume, op.Epoch, op.Done = d.id, d.epoch, p
	*p = piece{op: op, req: r, off: off}
	r.pending.Add(1)
	out.pieces[p.worker()] = append(out.pieces[p.worker()], p)
	out.count++
}

// handOver moves the pieces of out into the queues of their dispatch workers.
func (d *dispatcher) handOver(out *outbox, now time.Time) {
	for worker, some := range out.pieces {
		if len(some) == 0 {
			continue
		}
		for _, p := range some {
			p.dispatchedAt = now
		}
		d.dispatch[worker].push(some...)
		clear(some)
		out.pieces[worker] = some[:0]
	}
	out.count = 0
}

// dispatchRun is a dispatch worker. It sends the pieces of its copysets to the backend, in
// order.
func (d *dispatcher) dispatchRun(q *queue[*piece]) {
	var batch []*piece
	for {
		batch = q.pop(batch, 0)
		if len(batch) == 0 {
			return
		}
		sent := Now()
		for i, p := range batch {
			batch[i] = nil
			p.sentAt = sent
			d.submitPiece(p)
		}
	}
}

// resendRun is a dispatch worker for operations that the router retries. They have separate workers, because the worker
// for new pieces may be blocked on the very server that has lost the leadership.
func resendRun(q *queue[*route.Operation]) {
	var batch []*route.Operation
	for {
		batch = q.pop(batch, 0)
		if len(batch) == 0 {
			return
		}
		for _, o := range batch {
			o.Resubmit()
		}
	}
}

// submitPiece sends a new piece to the backend. If the backend is replicated, it goes through the router.
func (d *dispatcher) submitPiece(p *piece) {
	if d.cipher != nil {
		d.cipher.prepare(p, d.replicated() && p.op.Kind == backend.OpRead && p.op.Len >= MinShared && d.router.IsNear(p.op.Chunk.Copyset))
	}
	if d.replicated() {
		d.router.Submit(&p.op, p, p.sentAt)
		return
	}
	d.chunks.Submit(&p.op)
}

// Requeue implements route.Caller.
func (p *piece) Requeue(o *route.Operation) { p.req.pipeline.dispatcher.resend[p.worker()].push(o) }

// Unwanted implements route.Caller.
func (p *piece) Unwanted() bool { return p.req.Unwanted() || p.waitsForMovedChunk() }

// Finished implements route.Caller.
func (p *piece) Finished(now time.Time) {
	if p.op.Err == nil || !p.relocate() {
		p.req.pieceDone(p, now)
	}
}

package volume

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// outbox has the pieces that a split worker has made, by dispatch worker. They are handed over
// together, so that a burst takes one reading of the clock, and one lock and wake-up for each worker.
type outbox struct {
	pieces [dispatchWorkers][]*piece
	count  int
}

// worker is the dispatch worker that owns the piece's copyset.
func (p *piece) worker() int { return int(p.op.Chunk.Copyset % dispatchWorkers) }

// send counts a piece and puts it into out.
func (v *Volume) send(r *Request, p *piece, op backend.Op, out *outbox) {
	op.Volume, op.Epoch, op.Done = v.id, v.epoch, p
	*p = piece{op: op, req: r}
	r.pending.Add(1)
	out.pieces[p.worker()] = append(out.pieces[p.worker()], p)
	out.count++
}

// handOver moves the pieces of out into the queues of their dispatch workers.
func (v *Volume) handOver(out *outbox, now time.Time) {
	for worker, some := range out.pieces {
		if len(some) == 0 {
			continue
		}
		for _, p := range some {
			p.dispatchedAt = now
		}
		v.dispatch[worker].push(some...)
		clear(some)
		out.pieces[worker] = some[:0]
	}
	out.count = 0
}

// dispatchRun is a dispatch worker. It sends the pieces of its copysets to the backend, in
// order.
func (v *Volume) dispatchRun(q *queue[*piece]) {
	var batch []*piece
	for {
		if batch = q.pop(batch, 0); len(batch) == 0 {
			return
		}
		sent := Now()
		for i, p := range batch {
			batch[i] = nil
			if o := p.again; o != nil {
				p.again = nil
				o.Resubmit()
				continue
			}
			p.sentAt = sent
			v.submitPiece(p)
		}
	}
}

// submitPiece sends a new piece to the backend, on replicas through the router.
func (v *Volume) submitPiece(p *piece) {
	if v.Replicated() {
		v.router.Submit(&p.op, p, p.sentAt)
		return
	}
	v.chunks.Submit(&p.op)
}

// Requeue implements route.Caller.
func (p *piece) Requeue(o *route.Operation) {
	p.again = o
	p.req.volume.dispatch[p.worker()].push(p)
}

// Unwanted implements route.Caller.
func (p *piece) Unwanted() bool { return p.req.Unwanted() }

// Finished implements route.Caller.
func (p *piece) Finished(now time.Time) { p.req.pieceDone(p, now) }

package volume

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// startDispatch starts the dispatch workers.
func (v *Volume) startDispatch() {
	for range dispatchWorkers {
		q := newQueue[*piece]()
		v.dispatch = append(v.dispatch, q)
		v.senders.Go(func() { v.dispatchRun(q) })
		if v.Replicated() {
			again := newQueue[*route.Operation]()
			v.resend = append(v.resend, again)
			v.senders.Go(func() { resendRun(again) })
		}
	}
}

// stopDispatch ends them, after the last piece is complete.
func (v *Volume) stopDispatch() {
	for _, q := range v.dispatch {
		q.close()
	}
	for _, q := range v.resend {
		q.close()
	}
	v.senders.Wait()
}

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
			p.sentAt = sent
			v.submitPiece(p)
		}
	}
}

// resendRun is a dispatch worker for operations that have waited in the router. They have workers of
// their own, since that of new pieces may be waiting for the very server that has lost the leadership.
func resendRun(q *queue[*route.Operation]) {
	var batch []*route.Operation
	for {
		if batch = q.pop(batch, 0); len(batch) == 0 {
			return
		}
		for _, o := range batch {
			o.Resubmit()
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
func (p *piece) Requeue(o *route.Operation) { p.req.volume.resend[p.worker()].push(o) }

// Unwanted implements route.Caller.
func (p *piece) Unwanted() bool { return p.req.Unwanted() }

// Finished implements route.Caller.
func (p *piece) Finished(now time.Time) { p.req.pieceDone(p, now) }

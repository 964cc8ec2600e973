package volume

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// send counts a piece and puts it into its dispatch worker's queue.
func (v *Volume) send(r *Request, p *piece, op backend.Op) {
	op.Volume, op.Epoch, op.Done = v.id, v.epoch, p
	*p = piece{op: op, req: r, dispatchedAt: Now()}
	r.pending.Add(1)
	v.dispatchPiece(p)
}

// dispatchPiece puts a piece into the queue of the worker that owns its copyset.
func (v *Volume) dispatchPiece(p *piece) {
	v.dispatch[int(p.op.Chunk.Copyset)%len(v.dispatch)].push(p)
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
	p.req.volume.dispatchPiece(p)
}

// Unwanted implements route.Caller.
func (p *piece) Unwanted() bool { return p.req.Unwanted() }

// Finished implements route.Caller.
func (p *piece) Finished(now time.Time) { p.req.pieceDone(p, now) }

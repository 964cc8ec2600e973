package volume

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// parts tracks the sub-requests that the volume makes to serve the request of, which has passed its checks and limits.
type parts struct {
	of      *Request
	pending sync.WaitGroup
	failed  atomic.Pointer[error]
	data    atomic.Bool // at least one part was not a hole
}

// add returns a request, which the caller must submit.
func (p *parts) add(op backend.OpKind, off, length int64, data []byte) *Request {
	p.pending.Add(1)
	return &Request{Op: op, Off: off, Len: length, Data: data, Arrived: p.of.Arrived, heldFor: p.of.heldFor, Wanted: p.of.Wanted, Done: p}
}

// RequestDone implements Completer.
func (p *parts) RequestDone(r *Request) {
	if r.Err != nil {
		p.failed.CompareAndSwap(nil, &r.Err)
	}
	if !r.Hole {
		p.data.Store(true)
	}
	p.pending.Done()
}

// wait returns the first error, when all are complete.
func (p *parts) wait() error {
	p.pending.Wait()
	if err := p.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// submitPart starts r on the volume's own chunks, even while the volume is closing. The caller has entered the gate.
func (pl *pipeline) submitPart(r *Request) {
	r.pipeline, r.cursor, r.hole, r.own, r.paid = pl, r.Off, noHole, true, true
	pl.resolvers.Add(1) // until it is complete
	pl.proceed(r)
}

// ownSubmitter is pipeline.submitOwn.
type ownSubmitter func(ctx context.Context, kind backend.OpKind, chunk backend.ChunkRef, answers completions)

// submitOwn submits an operation that moves no data, and succeeds only under the newest epoch. The volume uses it for
// proofs and claims. It is abandoned when ctx ends.
func (pl *pipeline) submitOwn(ctx context.Context, kind backend.OpKind, chunk backend.ChunkRef, answers completions) {
	pl.submitOwnOp(ctx, backend.Op{Kind: kind, Chunk: chunk}, answers)
}

func (pl *pipeline) submitOwnOp(ctx context.Context, op backend.Op, answers completions) {
	r := &Request{Op: op.Kind, Arrived: Now(), Wanted: ctx, Done: answers, pipeline: pl, own: true}
	r.pending.Store(1)
	op.Volume, op.Epoch, op.Done = pl.id, pl.epoch, &r.first
	r.first = piece{op: op, req: r, dispatchedAt: r.Arrived, sentAt: r.Arrived}
	pl.resolvers.Add(1) // until it is complete
	pl.dispatcher.submitPiece(&r.first)
}

package vhost

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// flight tracks the requests of a queue between their start and their answer. The queue's goroutine owns it. A request
// takes this path:
//
//	begin ─► advance ─────────────► answer ─► report
//	          │   ▲
//	          ▼   └─ usePosted ◄─ the volume, or the wait for a buffer
type flight struct {
	// open counts the requests that have begun and are not answered.
	open int
	// starved has the requests that wait for a buffer, in order. A separate goroutine waits for the first one's buffer.
	starved []*request
	// processing has the posted requests that usePosted is working through, and current is the request in advance. After a
	// fault in the guest's memory, abandon finds their buffers here.
	processing []*request
	current    *request
	// answered has the requests of this batch, until they are counted.
	answered []*request
	tally    gateway.Tally
	// now is when the batch began, and served and bytes are its size so far.
	now    time.Time
	served int
	bytes  int64
}

func (q *queue) begin(r *request) {
	r.queue, r.began = q, q.now
	r.piece.Reset()
	q.open++
	q.served++
	if err := r.decode(q.device); err != nil || r.op == 0 {
		q.answer(r, err)
	} else {
		q.advance(r)
	}
}

// advance serves the pieces of a request until it is answered or has to wait.
func (q *queue) advance(r *request) {
	d := q.device
	for q.current = r; d.ctx.Err() == nil; {
		if r.submitted {
			r.submitted = false
		} else if q.givesBack() {
			r.piece.Err = errGivenBack
		} else if r.buffer == nil && !q.acquireBuffer(r) {
			q.current = nil
			return
		} else {
			r.piece.Err = r.fillPiece(&d.memory)
			if r.piece.Err == nil && (q.overlaps(r) || !d.volume.Try(&r.piece)) {
				r.submitted, q.current = true, nil
				q.outside.Add(1)
				d.volume.Submit(&r.piece)
				return
			}
		}
		q.bytes += int64(len(r.piece.Data))
		err := r.usePiece(&d.memory)
		r.releaseBuffer()
		if err != nil || r.done == r.length {
			q.current = nil
			q.answer(r, err)
			return
		}
	}
	r.releaseBuffer()
}

// overlaps reports whether a piece should go to the volume's workers even if it need not wait. For a large piece, the
// thread switch costs little, and this goroutine can copy the payload of another request meanwhile.
func (q *queue) overlaps(r *request) bool {
	return len(r.piece.Data) >= batchBytes && (q.open > 1 || q.ring.HasRequest())
}

// acquireBuffer gives a request a buffer. If none is free or other requests already wait, it queues the request and returns
// false.
func (q *queue) acquireBuffer(r *request) bool {
	if len(q.starved) == 0 {
		r.buffer = q.device.volume.TryBuffer(r.payload())
		if r.buffer != nil {
			return true
		}
	}
	q.starved = append(q.starved, r)
	if len(q.starved) == 1 {
		q.awaitBuffer(r)
	}
	return false
}

// awaitBuffer waits for a buffer on another goroutine, because this one must keep releasing the buffers of completed
// requests.
func (q *queue) awaitBuffer(r *request) {
	q.outside.Add(1)
	go func(h *gateway.Handle) {
		r.buffer, _ = h.Buffer(q.device.ctx, r.payload()) // it fails only when the connection has ended
		q.post(r)
	}(q.device.volume.Handle)
}

func (q *queue) usePosted() {
	q.mu.Lock()
	q.processing, q.posted = q.posted, q.processing[:0]
	q.mu.Unlock()
	for i, r := range q.processing {
		q.processing[i] = nil
		if !r.submitted {
			q.starved = slices.Delete(q.starved, 0, 1)
			if len(q.starved) > 0 {
				q.awaitBuffer(q.starved[0])
			}
		}
		q.advance(r)
	}
}

// answer gives the guest the outcome of a request. A request that has failed only because the gateway stops gets no
// answer: it stays in flight, and the next gateway serves it.
func (q *queue) answer(r *request, err error) {
	status := [1]byte{wire.StatusOK}
	switch {
	case err == nil:
	case errors.Is(err, backend.ErrClosed), q.device.ctx.Err() != nil:
		q.device.fail(context.Canceled)
		return
	case gateway.LacksSpace(err), errors.Is(err, errGivenBack), errors.Is(err, errUnshared) && q.mayRemap():
		q.postpone(r, err)
		return
	case errors.Is(err, backend.ErrNotSupported):
		status[0] = wire.StatusUnsupported
	default:
		status[0] = wire.StatusIOError
		if errors.Is(err, errUnshared) {
			q.device.complain(err)
		}
	}
	if !q.device.memory.Write(r.chain.Status, status[:]) && q.mayRemap() {
		q.postpone(r, errUnshared)
		return
	}
	q.inflight.Answer(r.head, uint32(min(r.written+1, math.MaxUint32)))
	q.open--
	if !q.postponed.isEmpty() {
		q.again = append(q.again, q.postponed.answered(r.head)...)
	}
	if r.op != 0 {
		q.tally.Add(r.op, r.length, err)
	}
	q.answered = append(q.answered, r)
}

// postpone ends a request without an answer. It is started again from the beginning later.
func (q *queue) postpone(r *request, cause error) {
	q.open--
	if q.postponed.add(r.head, cause) {
		q.device.log.Warn("the guest waits for space", "queue", q.index, "error", cause)
	}
	r.recycle()
}

// report counts the requests that the batch has answered.
func (q *queue) report() {
	if len(q.answered) == 0 {
		return
	}
	h, ended := q.device.volume, volume.Now()
	h.Count(&q.tally)
	for i, r := range q.answered {
		if r.op != 0 {
			h.ObserveCommand(r.op, r.began, ended, &r.piece)
		}
		q.answered[i] = nil
		r.recycle()
	}
	q.answered = q.answered[:0]
}

// abandon returns the buffers of the requests that are left when the connection ends, once the volume is done with them.
func (q *queue) abandon() {
	q.outside.Wait()
	for _, r := range slices.Concat(q.posted, q.processing, []*request{q.current}) {
		if r != nil {
			r.releaseBuffer()
		}
	}
}

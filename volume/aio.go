package volume

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// The stages of a queued request, in the order it meets them:
//
//	Submit ─► [throttle] ─► aio queue ─► split ─► dispatch queue ─► dispatch ─► backend
//	caller     1 goroutine    FIFO       splitWorkers   FIFO a       dispatchWorkers
//	           if QoS                    in parallel    worker       each owns copysets
//
//	backend ─► piece.OpDone ─► last piece of the window? ─► Request.Done, or the
//	                           aio queue again for the next window of pieces
//
// A request within one chunk of a known segment needs no split. Submit sends it to the
// backend on the caller's goroutine, which saves two thread switches (submitWhole).
// curve_volume_shortcut_requests_total counts these requests.
//
// On replicas, the router stands between dispatch and backend (package route). It puts
// operations that must be sent again into dispatch queues of their own (dispatch.go).
//
// No stage waits for the MDS or a disk. A request whose segment is not known is parked until
// the MDS has answered (question.go).

const (
	splitWorkers    = 2
	dispatchWorkers = 2
	// windowPieces bounds the pieces of one request that are in flight.
	windowPieces = 256
	// burst bounds the requests that one worker takes from a queue at once, so that the
	// other worker gets some of a long queue.
	burst = 64
)

// Submit starts r. It calls r.Done when r is complete, possibly before it returns. It never
// waits for IO, only for room in the backend's queue.
func (v *Volume) Submit(r *Request) {
	r.volume = v
	r.cursor, r.hole = r.Off, noHole
	if !v.enter() {
		r.Err = backend.ErrClosed
		r.Done.RequestDone(r)
		return
	}
	if err := v.checkData(r); err != nil || v.nothingToDo(r) || v.Replicated() && v.needsNoIO(r, &err) {
		r.Err = err
		v.exit()
		r.Done.RequestDone(r)
		return
	}
	if r.Arrived.IsZero() {
		r.Arrived = Now()
	}
	v.queued.add(r)
	switch {
	case !v.lease.sole.Load():
		r.pending.Store(1) // as split does
		v.park(question{topic: topicClaim}, r)
	default:
		v.proceed(r)
	}
}

// proceed sends a request to the stage that it needs next.
func (v *Volume) proceed(r *Request) {
	switch {
	case v.lengthens(r):
		v.lengthen(r)
	case v.throttle.Load() != nil && !r.paid && r.Op != backend.OpFlush:
		v.throttled.push(r)
	case v.clone != nil && v.clone.divert(r):
	case v.blocks != nil && v.blocks.divert(r):
	case !v.submitWhole(r):
		v.aio.push(r)
	}
}

// submitWhole sends a request to the backend, unless it needs a split.
func (v *Volume) submitWhole(r *Request) bool {
	op := backend.Op{Kind: backend.OpFlush}
	if r.Op != backend.OpFlush {
		p := locate(v.geometry, r.Off, r.Off+r.Len)
		segment := v.lease.segments.get(p.Segment)
		if segment == nil || p.Len != r.Len {
			return false
		}
		op = v.placeOp(r, segment, p)
	}
	r.cursor = r.Off + r.Len
	r.pending.Store(1)
	p := &r.first
	op.Volume, op.Epoch, op.Done = v.id, v.epoch, p
	*p = piece{op: op, req: r, sentAt: r.Arrived}
	v.stats.shortcuts.Inc()
	v.submitPiece(p)
	return true
}

// needsNoIO says whether a request on replicas is complete without IO: any request once the
// volume is lost, and every flush, since acknowledged changes are durable.
func (v *Volume) needsNoIO(r *Request, err *error) bool {
	*err = v.router.Fatal()
	if *err == nil && v.follows && r.Op.Changes() {
		*err = errFollows
	}
	return *err != nil || r.Op == backend.OpFlush
}

// splitRun is a split worker. It sends the pieces of the requests in the aio queue to the dispatch
// workers.
func (v *Volume) splitRun() {
	var batch []*Request
	var places []place
	var out outbox
	for {
		if batch = v.aio.pop(batch, burst); len(batch) == 0 {
			return
		}
		begun := Now()
		for _, r := range batch {
			v.stats.aio.Observe(begun.Sub(r.Arrived).Seconds())
			places = v.split(r, begun, places[:0], &out)
			if out.count >= burst {
				v.handOver(&out, Now())
			}
		}
		ended := Now()
		v.handOver(&out, ended)
		v.stats.split.Observe(ended.Sub(begun).Seconds() / float64(len(batch)))
	}
}

// split puts the next window of r's pieces into out. now is a time after r was submitted;
// places is a buffer for reuse.
func (v *Volume) split(r *Request, now time.Time, places []place, out *outbox) []place {
	r.pending.Store(1) // split's own count, dropped at the end
	if r.Op == backend.OpFlush {
		v.send(r, &r.first, backend.Op{Kind: backend.OpFlush}, out)
		r.windowDone()
		return places
	}
	end := r.Off + r.Len
	for sent := 0; r.cursor < end && sent < windowPieces; {
		var next int64
		if r.Op == backend.OpRead || r.Op == backend.OpWrite {
			p := locate(v.geometry, r.cursor, end)
			places, next = append(places[:0], p), r.cursor+p.Len
		} else {
			places, next = locateSpan(v.geometry, r.cursor, end, places[:0])
		}
		segment := v.lease.segments.get(places[0].Segment)
		if segment == nil {
			if q, asks := v.questionFor(r, places[0].Segment, now); asks && sent == 0 {
				v.park(q, r)
				return places
			} else if asks {
				break // the next window begins here
			}
		}
		switch {
		case segment != nil:
			for _, p := range places {
				v.sendPlace(r, segment, p, out)
			}
			sent += len(places)
		case r.Op == backend.OpRead:
			clear(r.Data[places[0].Off-r.Off:][:places[0].Len])
		default: // zeroing or trimming nothing
			next = max(next, v.holeEnd(places[0].Segment, end))
		}
		r.cursor = next
	}
	r.windowDone()
	return places
}

// needsSpace says whether r allocates segments.
func (v *Volume) needsSpace(r *Request) bool {
	return r.hides || r.Op == backend.OpWrite || (r.Op == backend.OpZero && r.Flags.Has(backend.FlagNoHole))
}

// holeEnd returns the end of the hole that covers an unallocated segment, at most end.
func (v *Volume) holeEnd(index backend.SegmentIndex, end int64) int64 {
	if next := v.lease.segments.next(index); next != nil {
		return min(end, int64(next.Index)*v.geometry.SegmentSize)
	}
	return end
}

// sendPlace sends the part of r at p to dispatch.
func (v *Volume) sendPlace(r *Request, segment *backend.Segment, p place, out *outbox) {
	pc := &r.first
	if p.Len != r.Len {
		pc = pieces.Get().(*piece)
	}
	v.send(r, pc, v.placeOp(r, segment, p), out)
}

// placeOp returns the backend operation for the part of r at p.
func (v *Volume) placeOp(r *Request, segment *backend.Segment, p place) backend.Op {
	op := backend.Op{
		Kind:  r.Op,
		Flags: r.Flags,
		Chunk: segment.Chunks[p.Chunk],
		Off:   p.ChunkOff,
		Len:   p.Len,
	}
	// Restored metadata may not know of a flatten. Then only the layers keep the source from hiding later writes.
	if v.Replicated() && (v.clone != nil && r.Op.Changes() || v.cloned && r.Op == backend.OpWrite) {
		op.Flags |= backend.FlagClone
	}
	if r.Data != nil {
		op.Data = r.Data[p.Off-r.Off:][:p.Len]
	}
	return op
}

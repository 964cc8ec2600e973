package volume

import "github.com/opencurve/curve-nbd/backend"

// Try serves r on the calling goroutine if r need not wait: it lies within one chunk, its
// segment is known, the throttle has tokens and the backend will not block. Then it returns
// true, and r.Err has the outcome; it does not call r.Done. If it returns false, nothing has
// happened, and the caller may Submit r.
//
// For a small request, the thread switches of Submit cost more than the work itself.
func (v *Volume) Try(r *Request) bool {
	if !v.enter() {
		r.Err = backend.ErrClosed
		return !v.follows
	}
	done := v.try(r)
	v.exit()
	return done
}

func (v *Volume) try(r *Request) bool {
	if r.Err = v.checkData(r); r.Err != nil || v.nothingToDo(r) {
		return true
	}
	if v.Replicated() {
		if v.follows || !v.lease.sole.Load() {
			return false // another open may have to serve it, or it must wait
		}
		if v.needsNoIO(r, &r.Err) {
			return true
		}
	}
	op := &r.first.op
	if r.Op == backend.OpFlush {
		*op = backend.Op{Kind: backend.OpFlush}
		return v.tryOp(r, op)
	}
	p := locate(v.geometry, r.Off, r.Off+r.Len)
	if p.Len != r.Len || v.lengthens(r) || v.blocks != nil && r.Op.Changes() {
		return false
	}
	segment := v.lease.segments.get(p.Segment)
	if segment == nil && (v.needsSpace(r) || v.Replicated() && !v.knowsHoles(Now())) {
		return false
	}
	if t := v.throttle.Load(); t != nil && !r.paid {
		if !t.allow(r) {
			return false
		}
		r.paid = true
	}
	if v.clone != nil && v.clone.concerns(r) {
		return !v.Replicated() && v.clone.try(r, segment, p)
	}
	if segment == nil {
		if r.Op == backend.OpRead {
			clear(r.Data)
			r.Hole = true
		}
		return true
	}
	if v.Replicated() {
		return false // replicas never serve inline
	}
	*op = v.placeOp(r, segment, p)
	return v.tryOp(r, op)
}

func (v *Volume) tryOp(r *Request, op *backend.Op) bool {
	op.Volume, op.Epoch = v.id, v.epoch
	if !v.chunks.Try(op) {
		return false
	}
	r.Err, r.Hole = op.Err, op.Hole && op.Err == nil
	return true
}

// Paid notes whether an earlier Try of the same request has taken the throttle's tokens.
func (r *Request) Paid(tried *Request) { r.paid = tried.paid }

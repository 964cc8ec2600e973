package gateway

import (
	"context"
	"errors"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// pendingRequest tracks a submitted request until an open has served it. It is the request's Relay, and so sees the
// completion before the front end does. If an open refuses the request and is replaced, the request is resubmitted
// without the front end noticing.
type pendingRequest struct {
	attachment *attachment
	request    *volume.Request
	sentTo     *volume.Volume
	// refreshed says that the size of the volume was looked up for this request.
	refreshed bool
	// short says that the export's shortage counts this request.
	short bool
}

var pendingRequests = sync.Pool{New: func() any { return new(pendingRequest) }}

func changes(r *volume.Request) bool { return r.Op.Changes() && r.Len != 0 }

// try attempts r on the calling goroutine. It returns false if r must be submitted instead: no open can serve it at
// once, or it has failed and a retry may succeed.
func (a *attachment) try(r *volume.Request) bool {
	v := a.route(changes(r))
	r.SoleWriter = a.isSoleWriter(v)
	if v == nil || !v.Try(r) {
		return false
	}
	if r.Err != nil && (a.isRefusal(v, r.Err) || mayHaveGrown(v, r.Err) || a.WaitsForSpace && LacksSpace(r.Err)) {
		r.Renew()
		return false
	}
	return true
}

func (a *attachment) submit(r *volume.Request) {
	q := pendingRequests.Get().(*pendingRequest)
	q.attachment, q.request = a, r
	q.send()
}

// isSoleWriter reports whether the client writes through the open v, and is not a multipath host. A writer elsewhere
// would make such a client outdated, so its reads need no confirmation by a quorum. Multipath hosts, in contrast, must
// see what was written through other gateways.
func (a *attachment) isSoleWriter(v *volume.Volume) bool { return !a.Multipath && v == a.writes.Load() }

// isRefusal reports whether a request has failed because of the open v, so that another open may serve it.
func (a *attachment) isRefusal(v *volume.Volume, err error) bool {
	return errors.Is(err, backend.ErrStaleEpoch) || v != a.route(false)
}

// mayHaveGrown says whether a request is past the end of a volume that another gateway can resize.
func mayHaveGrown(v *volume.Volume, err error) bool {
	return v.Replicated() && errors.Is(err, volume.ErrOutOfRange)
}

// finalOr returns the reason why the attachment has ended for good, if it has, and otherwise err. The export of such an
// attachment may be closed, and a front end would mistake ErrClosed for the shutdown of the gateway.
func (a *attachment) finalOr(err error) error {
	if a.State().Final() {
		_, err = a.open()
	}
	return err
}

func (q *pendingRequest) send() {
	a, r := q.attachment, q.request
	q.sentTo = a.route(changes(r))
	if q.sentTo != nil {
		r.Relay, r.SoleWriter = q, a.isSoleWriter(q.sentTo)
		q.sentTo.Submit(r)
	} else {
		r.Err = a.export.volume().Check(r)
		if r.Err != nil { // an invalid request must not cause a takeover
			r.Err = a.finalOr(r.Err)
			q.RequestDone(r)
		} else {
			q.wait()
		}
	}
}

// RequestDone implements volume.Completer.
func (q *pendingRequest) RequestDone(r *volume.Request) {
	switch e := q.attachment.export; {
	case r.Err == nil:
		q.finish()
	case q.sentTo != nil && q.attachment.isRefusal(q.sentTo, r.Err):
		q.wait()
	case !q.refreshed && mayHaveGrown(e.volume(), r.Err):
		q.refreshed = true
		go func() { q.next(e.refresh(e.life)) }()
	case q.attachment.WaitsForSpace && LacksSpace(r.Err):
		q.waitForSpace()
	default:
		q.finish()
	}
}

func (q *pendingRequest) wait() {
	a, r := q.attachment, q.request
	if err := a.finalOr(nil); err != nil {
		q.next(err)
		return
	}
	a.export.waiting.add(pending{need: need{attachment: a, change: changes(r), refused: q.sentTo}, abandoned: r.Unwanted, next: q.next})
}

// next routes the request again, or fails it.
func (q *pendingRequest) next(err error) {
	if err == nil {
		q.request.Renew()
		q.send()
		return
	}
	if !errors.Is(err, errNoOtherOpen) {
		q.request.Err = q.attachment.finalOr(err)
	}
	q.finish()
}

func (q *pendingRequest) finish() {
	r := q.request
	if q.short {
		q.attachment.export.shortage.remove()
	}
	*q = pendingRequest{}
	pendingRequests.Put(q)
	r.Done.RequestDone(r)
}

// extents calls ask on the attachment's open, and again on the next open if that one refuses.
func (a *attachment) extents(ctx context.Context, ask func(*volume.Volume) ([]backend.Extent, error)) (found []backend.Extent, err error) {
	for {
		v := a.route(false)
		if v != nil {
			if found, err = ask(v); mayHaveGrown(v, err) && a.export.refresh(ctx) == nil {
				found, err = ask(v)
			}
			if err == nil || ctx.Err() != nil || !a.isRefusal(v, err) {
				return found, err
			}
		}
		if failure := a.export.waiting.await(ctx, need{attachment: a, refused: v}); errors.Is(failure, errNoOtherOpen) {
			return found, err
		} else if failure != nil {
			return nil, a.finalOr(failure)
		}
	}
}

package gateway

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/volume"
)

// attachment is one client's use of an export, with a Handle for each of the client's connections. It keeps the export
// open until the last handle is released, or its state is final.
type attachment struct {
	attach.Request
	export *export
	entry  *reportedAttachment
	// writes is the open that serves the client while its state is Writing, and nil otherwise. It is not updated when
	// the export gets a new open, so no write can reach that open before the client has been checked for being
	// outdated.
	writes atomic.Pointer[volume.Volume]
	// unwritten mirrors state.Unwritten for the request path. Such a client reads from whichever open the export has.
	unwritten atomic.Bool
	// missed says that a request has failed since the state became final.
	missed atomic.Bool
	// goodbye says that the release takes the attachment's Writer off the list of writers.
	goodbye atomic.Bool
	// left is closed when the attachment no longer keeps the export open.
	left chan struct{}

	// The export's mu guards all below.
	state   attach.State
	stamp   attach.Stamp
	handles int
	// fenced says that the state is Returning because the storage has refused the client's open.
	fenced bool
	// last is the open that the attachment used most recently. failure is the error for its requests once its state is
	// final.
	last    *volume.Volume
	failure error
}

// join returns the attachment for a new connection, which is a new one unless the client has another connection.
func (e *export) join(r attach.Request) *attachment {
	g := e.gateway
	e.noteLoss()
	e.mu.Lock()
	defer e.mu.Unlock()
	var a *attachment
	if i := slices.IndexFunc(e.attached, func(a *attachment) bool { return r.Key != "" && a.Key == r.Key }); i >= 0 {
		a = e.attached[i]
	} else {
		r.Pins = r.Pins && !slices.ContainsFunc(e.attached, func(a *attachment) bool { return a.Migrates })
		a = &attachment{Request: r, export: e, state: attach.Standby, left: make(chan struct{})}
		a.entry = g.roll.add(e.id, a.describeLocked(), func() int64 { return e.volume().Size() })
		a.unwritten.Store(true)
		e.attached = append(e.attached, a)
		if e.tenure != nil {
			a.applyLocked(attach.Opened)
		}
		g.mu.Lock()
		e.handles++
		if a.Multipath {
			g.heartbeat.begin()
		}
		g.mu.Unlock()
	}
	a.handles++
	a.applyStampLocked(r.Stamp)
	return a
}

// applyLocked takes the attachment to the state that follows an event. It is the only place where the state changes.
func (a *attachment) applyLocked(event attach.Event) {
	e, next := a.export, a.state.After(event)
	if next == a.state {
		return
	}
	if a.state != attach.Returning {
		a.last = e.volume()
	}
	a.state = next
	a.unwritten.Store(next.Unwritten())
	if next == attach.Writing {
		a.writes.Store(e.volume())
	} else {
		a.writes.Store(nil)
	}
	a.entry.set(a.describeLocked())
}

func (a *attachment) describeLocked() attach.Client {
	// A writer, and a client whose policy has EndsOnTakeover, are protected by the gateway's lease, so they need not guard the
	// volume.
	guards := a.state == attach.Standby && !attach.OverlookStandby.Planted() || a.state == attach.Returning || a.state == attach.Holding && !a.EndsOnTakeover
	return attach.Client{Kind: a.Kind, Name: a.Client, State: a.state, Guards: guards}
}

// endLocked makes the state final, with the event Displaced or Dropped. The export is released in the background,
// because that may close the volume.
func (a *attachment) endLocked(event attach.Event, failure error) {
	e, g := a.export, a.export.gateway
	if !a.unlistLocked() {
		return
	}
	a.failure = failure
	if event == attach.Displaced {
		a.stamp = attach.OutdatedStamp
	}
	a.applyLocked(event)
	g.mu.Lock()
	g.ended[a] = struct{}{}
	g.mu.Unlock()
	e.notifyUpdated()
	go a.leave()
}

// unlistLocked takes the attachment off its export's list, and returns false if it was not on it.
func (a *attachment) unlistLocked() bool {
	e := a.export
	i := slices.Index(e.attached, a)
	if i >= 0 {
		e.attached = slices.Delete(slices.Clone(e.attached), i, i+1) // copy, because others may be iterating over the list
	}
	return i >= 0
}

// outdate fences the client for good.
func (a *attachment) outdate(ctx context.Context) error {
	a.storeStamp(ctx, attach.OutdatedStamp)
	e := a.export
	e.gateway.log.Warn("a client is fenced, because another writer has had its volume", "volume", e.name, "kind", a.Kind, "client", a.Client)
	e.mu.Lock()
	defer e.mu.Unlock()
	a.endLocked(attach.Displaced, attach.ErrOutdated)
	return attach.ErrOutdated
}

// storeStamp stores a newer stamp for a client that keeps one. A failure is only logged, because the WriterHistory can
// judge the old stamp too.
func (a *attachment) storeStamp(ctx context.Context, s attach.Stamp) {
	if a.Remember == nil {
		return
	}
	if err := a.Remember(ctx, s); err != nil {
		a.export.gateway.log.Warn("a client keeps an old stamp", "volume", a.export.name, "client", a.Client, "error", err)
	}
}

// release releases one handle. For the last one, it waits until the attachment no longer keeps the volume open.
func (a *attachment) release() {
	e, g := a.export, a.export.gateway
	e.mu.Lock()
	a.handles--
	if a.handles > 0 {
		e.mu.Unlock()
		return
	}
	listed := a.unlistLocked()
	e.vacated = e.vacated || a.Sole && a.state == attach.Writing
	e.mu.Unlock()
	a.unlistWriter(!listed)
	a.entry.remove(listed && e.kept.Load())
	if listed {
		a.leave()
	}
	<-a.left
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.ended, a)
}

func (a *attachment) leave() {
	defer close(a.left)
	if g := a.export.gateway; a.Multipath {
		g.mu.Lock()
		rest := g.heartbeat.end()
		g.mu.Unlock()
		rest()
	}
	a.export.release()
}

// route returns the open that can serve a request now, or nil if the request has to wait or to fail.
func (a *attachment) route(change bool) *volume.Volume {
	if v := a.writes.Load(); v != nil || change || !a.unwritten.Load() {
		return v
	}
	return a.export.volume()
}

// open returns the open that the client uses. If it has none now, open returns the last one and an error.
func (a *attachment) open() (*volume.Volume, error) {
	a.export.mu.Lock()
	defer a.export.mu.Unlock()
	if v := a.route(false); v != nil {
		return v, nil
	}
	return a.last, cmp.Or(a.failure, backend.ErrStaleEpoch)
}

// State implements attach.Attachment.
func (a *attachment) State() attach.State {
	a.export.noteLoss()
	a.export.mu.Lock()
	defer a.export.mu.Unlock()
	return a.state
}

// Stamp implements attach.Attachment.
func (a *attachment) Stamp() attach.Stamp {
	a.export.mu.Lock()
	defer a.export.mu.Unlock()
	return a.stamp
}

// Return implements attach.Attachment.
func (a *attachment) Return(s attach.Stamp) {
	a.export.mu.Lock()
	defer a.export.mu.Unlock()
	a.applyStampLocked(s)
	if a.state == attach.Returning {
		a.judgeSoon()
	}
}

func (a *attachment) applyStampLocked(s attach.Stamp) {
	switch {
	case s == attach.OutdatedStamp:
		a.endLocked(attach.Displaced, attach.ErrOutdated)
	case s != 0 && a.state.Unwritten():
		a.stamp = s
		if !a.export.readOnly { // a read-only gateway only passes the stamp on
			a.applyLocked(attach.Returned)
		}
	}
}

// judgeSoon decides in the background whether a Returning client is outdated, without waiting for its next request.
func (a *attachment) judgeSoon() {
	released := func() bool {
		a.export.mu.Lock()
		defer a.export.mu.Unlock()
		return a.handles == 0
	}
	a.export.waiting.add(pending{need: need{attachment: a}, abandoned: released, next: func(error) {}})
}

// Expect implements attach.Attachment.
func (a *attachment) Expect() { a.export.awaited.Store(true) }

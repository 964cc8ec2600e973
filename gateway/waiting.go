package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// waiting holds the requests of an export that no open can serve yet. While there are any, one goroutine tries to meet
// their needs.
type waiting struct {
	export *export
	wake   chan struct{}

	mu sync.Mutex // guards all below
	// all is in the order of arrival. Only the goroutine removes from it. Invariant: the goroutine runs while all is
	// not empty.
	all    []pending
	closed bool
}

// pending is a request that waits.
type pending struct {
	need
	since time.Time
	// abandoned reports whether the client has stopped waiting for the request.
	abandoned func() bool
	// next is called when the request can be routed again, or with an error.
	next func(error)
}

// add queues a request. p.next is called later, usually on another goroutine.
func (w *waiting) add(p pending) {
	p.since = time.Now()
	w.mu.Lock()
	if w.closed {
		w.mu.Unlock()
		p.next(backend.ErrClosed)
		return
	}
	defer w.mu.Unlock()
	w.all = append(w.all, p)
	if len(w.all) == 1 {
		w.export.background.Go(func() { _ = attach.Retry(context.Background(), w.wake, w.round, attach.Always) })
	} else {
		waits.Wake(w.wake)
	}
}

// await returns when a need is met or has failed.
func (w *waiting) await(ctx context.Context, n need) error {
	next := make(chan error, 1)
	w.add(pending{need: n, abandoned: func() bool { return ctx.Err() != nil }, next: func(err error) { next <- err }})
	select {
	case err := <-next:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

var errSomeWait = errors.New("some requests still wait")

// round makes one attempt for each need, and returns nil if no request waits afterwards.
func (w *waiting) round() error {
	w.mu.Lock()
	some := slices.Clone(w.all)
	w.mu.Unlock()
	outcomes := map[need]error{}
	var left []pending
	for _, p := range some {
		err, tried := outcomes[p.need]
		if !tried {
			err = w.attempt(p)
			outcomes[p.need] = err
		}
		switch deadline := w.export.gateway.opts.Deadline; {
		case !isTemporary(err):
			p.next(err)
		case p.abandoned():
			p.next(fmt.Errorf("%w: the client is gone: %w", backend.ErrIO, err))
		case w.export.life.Err() != nil, deadline > 0 && time.Since(p.since) >= deadline:
			p.next(fmt.Errorf("%w: %w", backend.ErrIO, err))
		default:
			left = append(left, p)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = append(left, w.all[len(some):]...)
	if len(w.all) > 0 {
		return errSomeWait
	}
	return nil
}

func (w *waiting) attempt(p pending) error {
	ctx, cancel := w.export.life, func() {}
	if d := w.export.gateway.opts.Deadline; d > 0 {
		ctx, cancel = context.WithDeadline(ctx, p.since.Add(d))
	}
	defer cancel()
	return w.export.provide(ctx, p.need)
}

// isTemporary reports whether the error of an attempt is temporary, so that the request keeps waiting: for the MDS, for the
// end of a rollback, or for a gateway that has not written to release the volume.
func isTemporary(err error) bool {
	return attach.Unanswered(err) || errors.Is(err, backend.ErrBusy) && !errors.Is(err, ErrReadOnly)
}

// backlog returns how many requests wait, and for how long the oldest has.
func (w *waiting) backlog() (requests int, longest time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.all) == 0 {
		return 0, 0
	}
	return len(w.all), time.Since(w.all[0].since)
}

// close refuses further requests.
func (w *waiting) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	waits.Wake(w.wake)
}

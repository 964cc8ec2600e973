package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/volume"
)

// standby serves an export whose volume another gateway has, until a client here writes. A virtual
// machine so moves between hosts: the target opens its disk while the source still writes. On a backend
// with backend.Lacks.OtherWriters, an export begins in standby even if its volume seems to be free.
//
//	            the first change, or claim
//	following ─────────────────────────────► over: the export has the volume
//	 │     ▲
//	 ▼     │ follow anew
//	refused: the volume was opened elsewhere since
//
// The open of the volume is replaced while requests are in flight. Those that the old one
// refused or dropped go to the new one, so clients only see that they take longer.
type standby struct {
	export *export
	ctx    context.Context // ends the search for the next open
	cancel context.CancelFunc
	// turn is a lock for whoever replaces the open.
	turn        chan struct{}
	sayUnopened sync.Once
	sayRefused  sync.Once

	mu      sync.Mutex // guards all below
	owner   string     // who has the volume, "" for nobody
	waiting []pending
	looking bool // a goroutine runs look
	closed  bool
	// recorders are to be called at the takeover, by the handle of a migratable disk.
	recorders map[*Handle]func(context.Context) error
}

// pending is a request that the present open cannot serve.
type pending struct {
	change bool
	// forsaken says that nobody waits for it any more, nil for never.
	forsaken func() bool
	// refused is the open that has refused it, nil for none.
	refused *volume.Volume
	// next is called when there may be another open, or with an error.
	next func(error)
}

// standbyRetry is how long to wait after a failure that may pass.
const standbyRetry = 200 * time.Millisecond

// standBy puts an export that is being opened in standby. busy says who has the volume.
func (e *export) standBy(ctx context.Context, busy error) (*volume.Volume, error) {
	g := e.gateway
	if g.traits.Replicas == nil {
		return nil, busy
	}
	v, info, err := volume.Follow(ctx, g.meta, g.chunks, e.name, g.options(backend.OpenExclusive))
	if err != nil {
		return nil, err
	}
	s := &standby{export: e, owner: info.Owner, turn: make(chan struct{}, 1)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	e.standby.Store(s)
	if e.readersOf != 0 {
		g.log.Info("export opened for clients that only read", "volume", e.name, "owner", info.Owner)
		return v, nil
	}
	if g.traits.OtherWriters {
		g.log.Info("export opened: clients read it, and the first write opens the volume", "volume", e.name, "owner", info.Owner)
		return v, nil
	}
	g.log.Info("another gateway has the volume: clients here read it, and the first write takes it over",
		"volume", e.name, "owner", info.Owner)
	return v, nil
}

// submit serves a request by the open that there is. A write takes the volume over first.
func (s *standby) submit(r *volume.Request) {
	q := &errand{standby: s, request: r, done: r.Done}
	q.send()
}

// errand is a request on its way through a standby.
type errand struct {
	standby *standby
	request *volume.Request
	done    volume.Completer
	sentTo  *volume.Volume
}

func (q *errand) send() {
	s, r := q.standby, q.request
	q.sentTo = s.export.volume()
	if r.Op.Changes() && r.Len > 0 && s.follows() && q.sentTo.Check(r) == nil {
		s.await(pending{change: true, forsaken: r.Unwanted, next: q.next})
		return
	}
	r.Done = q
	q.sentTo.Submit(r)
}

// next sends the request to the present open, unless there is none.
func (q *errand) next(err error) {
	if err != nil {
		q.request.Err = err
		q.finish()
		return
	}
	q.request.Renew()
	q.send()
}

// RequestDone implements volume.Completer.
func (q *errand) RequestDone(r *volume.Request) {
	if r.Err != nil && q.standby.replaces(q.sentTo, r.Err) {
		q.standby.await(pending{change: r.Op.Changes(), forsaken: r.Unwanted, refused: q.sentTo, next: q.next})
		return
	}
	q.finish()
}

func (q *errand) finish() {
	q.request.Done = q.done
	q.done.RequestDone(q.request)
}

// extents asks one open after the other until one has the answer.
func (s *standby) extents(ctx context.Context, ask func(*volume.Volume) ([]backend.Extent, error)) ([]backend.Extent, error) {
	for {
		v := s.export.volume()
		found, err := ask(v)
		if err == nil || ctx.Err() != nil || !s.replaces(v, err) {
			return found, err
		}
		next := make(chan error, 1)
		s.await(pending{refused: v, next: func(err error) { next <- err }})
		select {
		case err = <-next:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		if err != nil {
			return nil, err
		}
	}
}

// follows says that another gateway still has the volume.
func (s *standby) follows() bool { return s.export.standby.Load() == s }

// replaces says whether a request that has failed at an open is to be sent to another.
func (s *standby) replaces(v *volume.Volume, err error) bool {
	return v != s.export.volume() || s.follows() && errors.Is(err, backend.ErrStaleEpoch)
}

// await has h.next called, on another goroutine, once there is an open for it.
func (s *standby) await(h pending) {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		h.next(backend.ErrClosed)
		return
	}
	s.waiting = append(s.waiting, h)
	if !s.looking {
		s.looking = true
		s.export.opens.Go(s.look)
	}
	s.mu.Unlock()
}

// look gets an open for those who wait, until nobody does.
func (s *standby) look() {
	for {
		s.mu.Lock()
		waiting := s.waiting
		s.waiting = nil
		s.looking = len(waiting) > 0
		s.mu.Unlock()
		if len(waiting) == 0 {
			return
		}
		err := s.provide(waiting)
		for _, h := range waiting {
			h.next(err)
		}
	}
}

// provide gets an open for those who wait. It tries for as long as a request may take.
func (s *standby) provide(waiting []pending) error {
	ctx, cancel := s.ctx, context.CancelFunc(func() {})
	if d := s.export.gateway.opts.Deadline; d > 0 {
		ctx, cancel = context.WithTimeout(ctx, d)
	}
	defer cancel()
	for {
		err := s.once(ctx, waiting)
		if !errors.Is(err, backend.ErrUnreachable) && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if !await.Sleep(ctx, standbyRetry) {
			return fmt.Errorf("%w: %w", backend.ErrIO, err)
		}
		if !slices.ContainsFunc(waiting, func(h pending) bool { return h.forsaken == nil || !h.forsaken() }) {
			return fmt.Errorf("%w: the clients are gone: %w", backend.ErrIO, err)
		}
	}
}

func (s *standby) once(ctx context.Context, waiting []pending) error {
	if err := s.acquireTurn(ctx); err != nil {
		return err
	}
	defer func() { <-s.turn }()
	v := s.export.volume()
	switch {
	case !s.follows():
		return nil
	case slices.ContainsFunc(waiting, func(h pending) bool { return h.change }):
		return s.own(ctx, true)
	case slices.ContainsFunc(waiting, func(h pending) bool { return h.refused == v }):
		return s.followAnew(ctx, v)
	}
	return nil
}

// claim opens the volume for a client that needs it for itself, and ends the standby. ErrBusy while
// another gateway has the volume.
func (s *standby) claim(ctx context.Context) error {
	if err := s.acquireTurn(ctx); err != nil {
		return err
	}
	defer func() { <-s.turn }()
	if !s.follows() {
		return nil
	}
	return s.own(ctx, false)
}

func (s *standby) acquireTurn(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-s.ctx.Done():
		return backend.ErrClosed
	}
}

// own opens the volume for the export. With takeOver it takes the volume from its owner,
// unless it is a disk there.
func (s *standby) own(ctx context.Context, takeOver bool) error {
	e, g := s.export, s.export.gateway
	if err := e.checkName(ctx); err != nil { // before the open fences the clients of another volume
		return err
	}
	mode := backend.OpenExclusive
	if g.opts.TakeOver {
		mode = backend.OpenTakeOver
	} else if takeOver {
		mode = backend.OpenMove
	}
	v, err := volume.Open(ctx, g.meta, g.chunks, e.name, g.options(mode))
	switch {
	case takeOver && g.traits.OtherWriters && (errors.Is(err, backend.ErrBusy) || errors.Is(err, backend.ErrNotSupported)):
		s.sayRefused.Do(func() { g.log.Warn("writes are refused", "volume", e.name, "error", err) })
		return fmt.Errorf("%w here: %v", ErrReadOnly, err)
	case takeOver && errors.Is(err, backend.ErrBusy):
		return fmt.Errorf("%w here: %w: unmap it there, map it with --standby there too, or serve --take-over", ErrReadOnly, err)
	case err != nil:
		return err
	case v.ID() != e.volume().ID():
		return errors.Join(replacedError(e.name), v.Close(ctx))
	}
	if err := s.recordTakeOver(ctx); err != nil {
		return errors.Join(err, v.Close(ctx))
	}
	s.replace(v, true)
	g.log.Info("the volume is here now", "volume", e.name, "epoch", v.Epoch(), "taken_from", s.ownedBy())
	return nil
}

func replacedError(name string) error {
	return fmt.Errorf("%w: volume %q was removed, and another has its name: connect again", backend.ErrNotFound, name)
}

// followAnew replaces the open v, which is refused because the volume was opened again elsewhere.
//
// Restored metadata may not know of that. A gateway that still has the volume tells the MDS within a
// second or so. If none does, the volume is free once leases from before the restore have ended. Then
// the export opens it, under an epoch that fences all that there may have been. That of readers waits.
func (s *standby) followAnew(ctx context.Context, v *volume.Volume) error {
	e, g := s.export, s.export.gateway
	next, info, err := volume.Follow(ctx, g.meta, g.chunks, e.name, g.options(backend.OpenExclusive))
	if err != nil {
		return err
	}
	switch {
	case next.ID() != v.ID():
		err = replacedError(e.name)
	case next.Epoch() > v.Epoch():
		g.log.Info("the volume was opened anew elsewhere: clients here go on reading", "volume", e.name, "owner", info.Owner)
	case info.Restored && e.readersOf != 0:
		err = errUnopened
		s.sayUnopened.Do(func() { g.log.Warn("clients that only read have to wait", "volume", e.name, "error", err) })
	case info.Restored:
		if err = s.own(ctx, false); errors.Is(err, backend.ErrBusy) {
			err = fmt.Errorf("%w: the metadata were restored, and who had the volume open may still say so: %w", backend.ErrUnreachable, err)
		}
		return errors.Join(err, next.Close(ctx))
	case next.Epoch() < v.Epoch():
		err = fmt.Errorf("%w: the metadata are older than the last open of the volume, and the MDS has not noticed yet", backend.ErrUnreachable)
	default: // the owner has told the MDS what it lacked, a moment ago
		await.Sleep(ctx, standbyRetry)
	}
	if err != nil {
		return errors.Join(err, next.Close(ctx))
	}
	s.setOwner(info.Owner)
	s.replace(next, false)
	return nil
}

// replace makes next the open of the export and closes the old one. Requests that fail there
// go to the new one.
func (s *standby) replace(next *volume.Volume, over bool) {
	e := s.export
	former := e.current.Swap(next)
	if over {
		e.standby.Store(nil)
	}
	e.opens.Go(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // nothing to wait for
		_ = former.Close(ctx)
	})
}

func (s *standby) setOwner(owner string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.owner = owner
}

func (s *standby) ownedBy() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.owner
}

// close refuses requests that would have to wait. It gives up those that wait already when ctx
// ends. The export keeps its present open.
func (s *standby) close(ctx context.Context) {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	defer context.AfterFunc(ctx, s.cancel)()
	s.export.opens.Wait()
	s.turn <- struct{}{} // of a claim, and never given back
	s.cancel()
}

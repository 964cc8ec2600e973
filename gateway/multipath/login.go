package multipath

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// describedAtOnce and openedAtOnce bound the look-ups and the opens that one login runs in parallel, so that neither the
// login nor IO queues behind a thousand of them. A unit for which a command arrives opens at once.
const describedAtOnce, openedAtOnce = 64, 16

// AcquireAll calls acquire for many units in parallel, and returns the results in the order of specs.
func AcquireAll[Spec, Unit any](specs []Spec, acquire func(Spec) (Unit, error)) ([]Unit, []error) {
	units, errs := make([]Unit, len(specs)), make([]error, len(specs))
	inParallel(len(specs), describedAtOnce, func(i int) { units[i], errs[i] = acquire(specs[i]) })
	return units, errs
}

func inParallel(n, atOnce int, do func(int)) {
	var next atomic.Int64
	var workers sync.WaitGroup
	for range min(n, atOnce) {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				do(i)
			}
		})
	}
	workers.Wait()
}

// open starts the path's first attempt to open its volume. It returns when that attempt has ended, or after a short
// timeout.
func (p *Path) open() {
	ctx, cancel := context.WithTimeout(context.Background(), p.node.times().Glance)
	defer cancel()
	p.begin()
	_ = p.changed.Until(ctx, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return !p.trying || p.ended
	})
}

// welcomeTime is how long a login waits for all its units together. Healthy units open sooner than that, so their hosts
// see the final state from the start instead of a change.
const welcomeTime = 100 * time.Millisecond

// Welcome starts to open the units of new lanes, and waits up to welcomeTime for them. Call it just before the host
// learns of the units. It returns the lanes that cannot be used, with the reasons. The login must fail if IsLasting is
// false for any of these errors.
func Welcome(ctx context.Context, lanes []*Lane) map[*Lane]error {
	brief, cancel := context.WithTimeout(ctx, welcomeTime)
	defer cancel()
	go inParallel(len(lanes), openedAtOnce, func(i int) { lanes[i].path.open() })
	broken := map[*Lane]error{}
	for _, l := range lanes {
		p, limit := l.path, brief
		if p.node.traits.Replicas == nil { // in a data directory an open waits for no server, so the login waits for the open
			limit = ctx
		}
		_ = p.changed.Until(limit, l.isSettled)
		if err := l.refusal(); err != nil {
			broken[l] = err
		}
	}
	for _, l := range lanes { // the host cannot have written on these lanes yet, so earlier changes make none of its writes late
		raise(&l.proven, l.path.order.lastChange())
		if r := l.remote.Load(); r != nil {
			raise(&r.proven, r.attached)
		}
	}
	return broken
}

// isSettled reports whether the front end knows the path's state, and the lane waits for neither an owner, nor its
// counterpart there, nor a permit.
func (l *Lane) isSettled() bool {
	w := l.path.routing.Load()
	if w.State == Opening || w.State == Moving {
		return false
	}
	reported, linked := w == l.path.told.Load(), w.State != Forwarding || l.remoteOn(w) != nil
	return reported && linked && !l.lacksPermit(w)
}

package multipath

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A login has at most so many look-ups and opens under way, so that neither it nor IO queues behind a thousand of them. A
// unit for which a command arrives opens at once.
const describedAtOnce, openedAtOnce = 64, 16

// AcquireAll calls acquire for many units together, and returns the results in their order.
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

// open starts the first attempt of a path, and returns when that has left the MDS or takes long.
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

// welcomeTime is how long a login waits for all its units together. Healthy ones open sooner, so that their hosts see
// one state instead of a change.
const welcomeTime = 100 * time.Millisecond

// Welcome starts to open the units of new lanes, and gives them a moment. Call it just before the host learns of them. It
// returns the lanes that cannot be used. The login must fail if one of their errors is not lasting.
func Welcome(ctx context.Context, lanes []*Lane) map[*Lane]error {
	brief, cancel := context.WithTimeout(ctx, welcomeTime)
	defer cancel()
	go inParallel(len(lanes), openedAtOnce, func(i int) { lanes[i].path.open() })
	broken := map[*Lane]error{}
	for _, l := range lanes {
		p, limit := l.path, brief
		if p.node.traits.Replicas == nil { // a data directory opens its volumes without waiting for anybody
			limit = ctx
		}
		_ = p.changed.Until(limit, l.isSettled)
		if err := l.refusal(); err != nil {
			broken[l] = err
		}
	}
	for _, l := range lanes { // the host sends nothing on them before it has the answer
		raise(&l.proven, l.path.order.stamp())
		if r := l.remote.Load(); r != nil {
			raise(&r.proven, r.attached)
		}
	}
	return broken
}

func (l *Lane) isSettled() bool {
	w := l.path.routing.Load()
	return w == l.path.told.Load() && w.State != Opening && w.State != Moving && (w.State != Forwarding || l.remoteOn(w) != nil) && !l.lacksPermit(w)
}

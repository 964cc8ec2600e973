package paths

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// describedAtOnce bounds the look-ups that one login has under way.
const describedAtOnce = 64

// AcquireAll calls acquire for many units together, and returns the results in their order.
func AcquireAll[Spec, Unit any](specs []Spec, acquire func(Spec) (Unit, error)) ([]Unit, []error) {
	units, errs := make([]Unit, len(specs)), make([]error, len(specs))
	var next atomic.Int64
	var acquiring sync.WaitGroup
	for range min(len(specs), describedAtOnce) {
		acquiring.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(specs)); i = next.Add(1) - 1 {
				units[i], errs[i] = acquire(specs[i])
			}
		})
	}
	acquiring.Wait()
	return units, errs
}

// welcomeTime is how long a login waits for all its units together. Healthy ones open sooner, so that their hosts see
// one state instead of a change.
const welcomeTime = 100 * time.Millisecond

// Welcome starts to open the units of new lanes, and gives them a moment. Call it just before the host learns of them. It
// returns the lanes whose units have failed for a reason that lasts.
func Welcome(ctx context.Context, lanes []*Lane) map[*Lane]error {
	brief, cancel := context.WithTimeout(ctx, welcomeTime)
	defer cancel()
	go func() {
		for _, l := range lanes {
			l.path.begin()
			runtime.Gosched() // the login must not queue behind a thousand opens
		}
	}()
	broken := map[*Lane]error{}
	for _, l := range lanes {
		p, limit := l.path, brief
		if p.node.traits.Replicas == nil { // a data directory opens its volumes without waiting for anybody
			limit = ctx
		}
		_ = p.changed.Until(limit, l.isSettled)
		if err := p.broken.Load(); err != nil {
			broken[l] = *err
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
	w := l.path.way.Load()
	return w == l.path.told.Load() && w.State != Opening && w.State != Moving && (w.State != Forwarding || l.remoteOn(w) != nil)
}

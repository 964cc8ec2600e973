package volume

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
)

// instalment bounds the bytes that a request pays for at once. So the small requests of a guest take turns with the large
// ones that read a snapshot of its volume, and need not wait for all of such a request.
const instalment = 64 << 10

// Budgets lets all opens of a volume and of its snapshots draw on the same tokens. The zero value works.
type Budgets struct {
	mu  sync.Mutex // guards all, and the users of each
	all map[budgetKey]*budget
}

// budgetKey has the QoS, because opens learn of a new one at different times.
type budgetKey struct {
	volume backend.VolumeID
	qos    backend.QoS
}

// budget has a token bucket for requests and one for payload bytes.
type budget struct {
	iops, bps *rate.Limiter // nil: no bound
	users     int
}

// use returns the budget of a volume or a snapshot, for use until ctx ends. A budget outlasts its users until it is full
// again, or else each new open would get another burst.
func (b *Budgets) use(ctx context.Context, id backend.VolumeID, q backend.QoS) *budget {
	b.mu.Lock()
	defer b.mu.Unlock()
	volume, _ := id.Split()
	found := b.all[budgetKey{volume, q}]
	if found == nil {
		maps.DeleteFunc(b.all, func(_ budgetKey, old *budget) bool { return old.users == 0 && isFull(old.iops) && isFull(old.bps) })
		if b.all == nil {
			b.all = map[budgetKey]*budget{}
		}
		found = &budget{iops: bucket(q.IOPS, q.IOPSBurst), bps: bucket(q.BPS, q.BPSBurst)}
		b.all[budgetKey{volume, q}] = found
	}
	found.users++
	context.AfterFunc(ctx, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		found.users--
	})
	return found
}

func isFull(l *rate.Limiter) bool { return l == nil || l.Tokens() >= float64(l.Burst()) }

// throttle delays requests so that a volume keeps to its QoS. Flushes are never delayed: they only write what has
// been paid for.
type throttle struct {
	qos backend.QoS
	*budget
	// replaced ends when the volume gets another throttle, or is closed.
	replaced context.Context
	replace  context.CancelFunc
}

// newThrottle returns nil for a QoS without bounds.
func (th *throttler) newThrottle(q backend.QoS) *throttle {
	if q.IOPS <= 0 && q.BPS <= 0 {
		return nil
	}
	t := &throttle{qos: q}
	t.replaced, t.replace = context.WithCancel(th.ctx)
	t.budget = th.budgets.use(t.replaced, th.id, q)
	return t
}

// throttler holds requests back until the volume's throttle has tokens for them. Its queue and its goroutine exist
// from the first QoS on.
type throttler struct {
	ctx     context.Context // ends all waits
	proceed func(*Request)  // gets each request that has its tokens
	id      backend.VolumeID
	budgets *Budgets

	mu        sync.Mutex               // serialises limit
	throttle  atomic.Pointer[throttle] // nil for none
	throttled *queue[*Request]         // nil before the first throttle
	running   sync.WaitGroup
	waited    atomic.Int64 // see Volume.Throttled
	// lastWait is when a wait for tokens has last ended, nil before the first.
	lastWait atomic.Pointer[time.Time]
}

// minThrottled is above the time that it takes to get tokens that are there.
const minThrottled = 200 * time.Microsecond

// Throttled returns for how long in all requests have been held back by the QoS limits.
func (v *Volume) Throttled() time.Duration { return time.Duration(v.throttler.waited.Load()) }

// Held returns how much of a client's command, from its arrival to its end, was a wait for the QoS limits. last is the
// command's last request, which must be complete, or nil if none was submitted.
//
// A command also waits for the limits before it is submitted, when requests that are held have the buffers or locks
// that it needs. So that time counts too, up to the last moment at which the limits have delayed any request.
func (v *Volume) Held(began, ended time.Time, last *Request) time.Duration {
	held := v.throttler.heldAfter(began)
	if last != nil && !last.Arrived.Before(began) {
		held = min(held, last.Arrived.Sub(began)) + last.heldFor
	}
	if held == 0 {
		return 0
	}
	return min(held, ended.Sub(began))
}

// heldAfter returns the time from t to the end of the last wait for tokens, or 0 if none has ended after t.
func (th *throttler) heldAfter(t time.Time) time.Duration {
	if last := th.lastWait.Load(); last != nil {
		return max(last.Sub(t), 0)
	}
	return 0
}

// stop ends the goroutine, when its queue is empty.
func (th *throttler) stop() {
	if th.throttled != nil {
		th.throttled.close()
		th.running.Wait()
	}
}

// limit sets the volume's QoS, also for the requests that wait.
func (th *throttler) limit(q backend.QoS) {
	th.mu.Lock()
	defer th.mu.Unlock()
	old := th.throttle.Load()
	if old == nil && q == (backend.QoS{}) || old != nil && old.qos == q {
		return
	}
	next := th.newThrottle(q)
	if next != nil && th.throttled == nil {
		th.throttled = newQueue[*Request]()
		th.running.Go(th.run)
	}
	th.throttle.Store(next)
	if old != nil {
		old.replace()
	}
}

// run delays requests, in order of arrival.
func (th *throttler) run() {
	var batch []*Request
	for {
		if batch = th.throttled.pop(batch, 0); len(batch) == 0 {
			return
		}
		for _, r := range batch {
			err := th.awaitTokens(r)
			r.pipeline.queued.letGo(r)
			if err != nil {
				r.fail(backend.ErrClosed)
				r.complete()
				continue
			}
			r.paid = true
			th.proceed(r)
		}
	}
}

// awaitTokens waits until r may proceed.
func (th *throttler) awaitTokens(r *Request) error {
	defer func(began time.Time) {
		if waited := time.Since(began); waited > minThrottled {
			th.waited.Add(int64(waited))
			th.lastWait.Store(new(began.Add(waited)))
		}
	}(time.Now())
	for {
		t := th.throttle.Load()
		if t == nil {
			return nil
		}
		if err := t.wait(th.ctx, r); err == nil || t.replaced.Err() == nil || th.ctx.Err() != nil {
			return err
		}
	}
}

func bucket(perSecond, burst int64) *rate.Limiter {
	if perSecond <= 0 {
		return nil
	}
	if burst <= 0 {
		burst = perSecond
	}
	return rate.NewLimiter(rate.Limit(perSecond), int(burst))
}

// cost is the number of payload bytes of a request. Zeroes and trims have none.
func cost(r *Request) int64 {
	if r.Op == backend.OpRead || r.Op == backend.OpWrite {
		return r.Len
	}
	return 0
}

// allow takes all tokens that r needs, or none and returns false.
func (t *throttle) allow(r *Request) bool {
	if r.Op == backend.OpFlush {
		return true
	}
	now := time.Now()
	var taken *rate.Reservation
	if t.iops != nil {
		taken = t.iops.ReserveN(now, 1)
		if taken.DelayFrom(now) > 0 {
			taken.CancelAt(now)
			return false
		}
	}
	if n := cost(r); t.bps != nil && n > 0 && !t.bps.AllowN(now, int(n)) {
		if taken != nil {
			taken.CancelAt(now)
		}
		return false
	}
	return true
}

// wait takes the tokens that r needs, and waits for them. It fails when ctx ends, nobody wants
// r any more, or the throttle is replaced.
func (t *throttle) wait(ctx context.Context, r *Request) error {
	if r.Op == backend.OpFlush {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.replaced, cancel)()
	if r.Wanted != nil {
		defer context.AfterFunc(r.Wanted, cancel)()
	}
	if t.iops != nil {
		if err := t.iops.WaitN(ctx, 1); err != nil {
			return err
		}
	}
	if t.bps == nil {
		return nil
	}
	for n := cost(r); n > 0; {
		part := min(n, instalment, int64(t.bps.Burst()))
		if err := t.bps.WaitN(ctx, int(part)); err != nil {
			return err
		}
		n -= part
	}
	return nil
}

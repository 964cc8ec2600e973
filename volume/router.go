package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
)

// router sends operations to the leaders of their copysets. When a leader changes, it sends
// them to the next one: clients only wait longer. It stands between dispatch and
// backend.Replicas.
//
//	         route known
//	submit ───────────────────────────────► Replicas.Submit ──► OpDone ──► done
//	  │ park                                     ▲                │
//	  ▼                                          │                │ error
//	copyset ◄── LeaderIs, ServerLost      dispatch worker         │
//	  │                                          ▲                │
//	  └─► sweep (the router's goroutine) ────────┴────────────────┘
//	        asks peers, cancels, backs off, gives up
//
// The router's goroutine decides, and never waits: it calls Ask and Cancel itself. Submit
// may wait for a server that hangs, so the dispatch workers call it.
type router struct {
	replicas   backend.Replicas
	meta       backend.Meta
	volume     backend.VolumeID
	session    backend.SessionID
	grant      backend.Grant
	follows    bool // see Follow
	tryTimeout time.Duration
	deadline   time.Duration
	stats      *Stats
	log        *slog.Logger
	logLimit   *rate.Limiter
	// dispatch has a dispatch worker call resubmit.
	dispatch func(*piece)

	// copysets is replaced, never changed: readers take no lock.
	copysets atomic.Pointer[copysets]
	mu       sync.Mutex // guards replacing copysets, and below
	// reports are of copysets that the volume has not used yet.
	reports map[backend.CopysetID]leaderReport

	// wait is how long answers take, of all copysets: a stream of writes visits each one seldom.
	wait usualWait

	// fatalErr is what every operation fails with; see failAll.
	fatalErr atomic.Pointer[error]

	wakeup chan struct{}
	// awake: the next sweep is scheduled, so Submit need not wake the router.
	awake    atomic.Bool
	random   *rand.Rand // of the router's goroutine
	actions  actions    // of the router's goroutine
	unlogged int        // stalls since the last line of the log, likewise
	ctx      context.Context
	cancel   context.CancelFunc
	runs     sync.WaitGroup
	fetchers sync.WaitGroup
}

// copysets are those that a volume has used. Immutable.
type copysets struct {
	byID    map[backend.CopysetID]*copyset
	inOrder []*copyset // by id
}

func (s *copysets) with(c *copyset) *copysets {
	grown := &copysets{byID: map[backend.CopysetID]*copyset{c.id: c}, inOrder: append(slices.Clone(s.inOrder), c)}
	maps.Copy(grown.byID, s.byID)
	slices.SortFunc(grown.inOrder, func(a, b *copyset) int { return cmp.Compare(a.id, b.id) })
	return grown
}

// DefaultTryTimeout is how long a leader may take before others are asked.
const DefaultTryTimeout = 300 * time.Millisecond

// Bounds of the log: lines about stalls, per second and at once.
const (
	linesPerSecond = 1
	linesAtOnce    = 8
)

func newRouter(replicas backend.Replicas, meta backend.Meta, lease backend.Lease, o Options, dispatch func(*piece)) (*router, error) {
	if lease.Session == 0 {
		return nil, fmt.Errorf("%w: the lease of volume %q has no session: changes could not be told apart from another opener's",
			backend.ErrInvalid, lease.Volume.Name)
	}
	r := &router{
		replicas:   replicas,
		meta:       meta,
		volume:     lease.Volume.ID,
		session:    lease.Session,
		grant:      lease.Volume.Grant,
		tryTimeout: o.TryTimeout,
		deadline:   o.Deadline,
		stats:      o.Stats,
		log:        o.Log.With("volume", lease.Volume.Name),
		logLimit:   rate.NewLimiter(linesPerSecond, linesAtOnce),
		dispatch:   dispatch,
		reports:    make(map[backend.CopysetID]leaderReport),
		wakeup:     make(chan struct{}, 1),
	}
	seed := o.jitterSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	r.random = rand.New(rand.NewPCG(seed, uint64(lease.Session)))
	r.copysets.Store(&copysets{})
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r, nil
}

func (r *router) start() {
	r.stats.watch(r)
	r.runs.Go(r.run)
	r.replicas.Watch(r)
}

// stop ends the router, which has no operations left.
func (r *router) stop() {
	r.replicas.Unwatch(r)
	r.cancel()
	r.runs.Wait() // before the fetchers, which it starts
	r.fetchers.Wait()
	r.stats.unwatch(r)
}

// submit sends a new operation to its leader, now or as soon as there is one.
func (r *router) submit(p *piece) {
	o := operations.Get().(*operation)
	c := r.copyset(p.op.Chunk.Copyset)
	o.router, o.copyset, o.piece = r, c, p
	p.operation, p.op.Done = o, o
	send, wake, err := c.admit(o, p.sentAt)
	if err != nil {
		p.op.Err = err
		o.complete(time.Now())
		return
	}
	if send {
		r.replicas.Submit(&p.op)
		o.unpin()
	}
	if wake || !r.awake.Load() {
		r.wake()
	}
}

// resubmit sends an operation that has waited, or was sent before.
func (r *router) resubmit(o *operation) {
	if o.copyset.prepareResend(o, time.Now()) {
		r.replicas.Submit(&o.piece.op)
		o.unpin()
		return
	}
	r.wake()
}

// copyset returns what the volume knows of a copyset, which it may use for the first time.
func (r *router) copyset(id backend.CopysetID) *copyset {
	if c := r.copysets.Load().byID[id]; c != nil {
		return c
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.copysets.Load()
	if c := old.byID[id]; c != nil {
		return c
	}
	c := &copyset{router: r, id: id, reported: r.reports[id]}
	c.route.illegal = r.illegalMove
	// Fetch the peers before they are needed: MDS and leader may fail at the same time.
	c.search.refresh = true
	delete(r.reports, id)
	r.copysets.Store(old.with(c))
	r.wake()
	return c
}

// LeaderIs implements backend.RouteWatcher.
func (r *router) LeaderIs(id backend.CopysetID, leader backend.ServerID, term uint64) {
	r.mu.Lock()
	c := r.copysets.Load().byID[id]
	if c == nil {
		report := r.reports[id]
		report.update(leader, term)
		r.reports[id] = report
		r.mu.Unlock()
		return
	}
	r.mu.Unlock()
	c.mu.Lock()
	c.reported.update(leader, term)
	c.mu.Unlock()
	r.wake()
}

// ServerLost implements backend.RouteWatcher.
func (r *router) ServerLost(server backend.ServerID) {
	for _, c := range r.copysets.Load().inOrder {
		c.serverLost(server)
	}
	r.wake()
}

// wake makes the router sweep.
func (r *router) wake() {
	select {
	case r.wakeup <- struct{}{}:
	default:
	}
}

// run sweeps when something has happened or is due.
func (r *router) run() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	logged := false
	for {
		select {
		case <-r.wakeup:
		case <-timer.C:
		case <-r.ctx.Done():
			return
		}
		next := r.sweep(time.Now())
		if err := r.fatal(); err != nil && !logged && !r.follows {
			logged = true
			r.logFatal(err)
		}
		if next.IsZero() {
			timer.Stop()
			continue
		}
		timer.Reset(max(time.Until(next), minSweepPause))
	}
}

// minSweepPause is the shortest time between two sweeps that are due.
const minSweepPause = time.Millisecond

// sweep does what is due for every copyset. It returns when the next sweep is due, zero for
// never.
func (r *router) sweep(now time.Time) time.Time {
	r.awake.Store(true)
	clock := sweepClock{now: now}
	if busy := r.sweepAll(&clock); busy {
		// What is submitted from now on does not wake the router. It may time out then.
		clock.due(now.Add(r.tryTimeout))
		return clock.next
	}
	r.awake.Store(false)
	// Something may have been submitted before awake was false.
	for _, c := range r.copysets.Load().inOrder {
		c.mu.Lock()
		busy := c.count > 0
		c.mu.Unlock()
		if busy {
			r.wake()
			break
		}
	}
	return clock.next
}

// sweepAll reports whether there are operations.
func (r *router) sweepAll(clock *sweepClock) (busy bool) {
	for _, c := range r.copysets.Load().inOrder {
		c.sweep(clock, &r.actions)
		r.carryOut(c, &r.actions)
		c.mu.Lock()
		busy = busy || c.count > 0
		c.mu.Unlock()
	}
	return busy
}

// carryOut does what a sweep decided.
func (r *router) carryOut(c *copyset, a *actions) {
	for _, o := range a.cancel {
		r.replicas.Cancel(&o.piece.op)
		o.unpin()
	}
	for _, server := range a.ask {
		r.replicas.Ask(server, c.id)
	}
	if a.claim != 0 {
		r.replicas.Claim(a.claim, c.id)
	}
	for _, p := range a.send {
		r.dispatch(p)
	}
	for _, o := range a.fail {
		o.piece.op.Err = o.finalErr
		o.complete(time.Now())
	}
	if a.fetch {
		r.fetchPeers(c)
	}
	for _, n := range a.notes {
		r.logStall(c, n)
	}
	a.reset()
}

// retry repeats a call of the backend, one that is no operation, while its errors may pass:
// until ctx ends, the deadline has passed, or the volume is lost or closed.
func (r *router) retry(ctx context.Context, call func() error) error {
	began := time.Now()
	for n := 0; ; n++ {
		if err := r.fatal(); err != nil {
			return err
		}
		err := call()
		if err == nil || ctx.Err() != nil || retryFor(err).action == retryNever || retryFor(err).action == retryLost {
			return err
		}
		if r.deadline > 0 && time.Since(began) >= r.deadline {
			return fmt.Errorf("gave up after %v: %w", r.deadline, err)
		}
		select {
		case <-time.After(doubled(overloadFirst, n, overloadLast)):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-r.ctx.Done():
			return backend.ErrClosed
		}
	}
}

// jitter is a number in [0, 1).
func (r *router) jitter() float64 { return r.random.Float64() }

// failAll makes every operation fail with err from now on.
func (r *router) failAll(err error) {
	if r.fatalErr.CompareAndSwap(nil, &err) {
		r.wake()
	}
}

// fatal returns the error that every operation fails with, or nil.
func (r *router) fatal() error {
	if err := r.fatalErr.Load(); err != nil {
		return *err
	}
	return nil
}

func (r *router) logFatal(err error) {
	if errors.Is(err, backend.ErrStaleEpoch) {
		r.log.Warn("another gateway has taken the volume over: requests of clients here fail", "error", err)
		return
	}
	r.log.Error("all requests of the volume fail", "error", err)
}

// illegalMove reports a bug. The volume stays in service.
func (r *router) illegalMove(from, to routeState) {
	r.stats.illegalMoves.Inc()
	if illegalMovePanics {
		panic(fmt.Sprintf("route went from %v to %v", from, to))
	}
	r.log.Error("bug: a route made a change that is not allowed", "from", from, "to", to)
}

// illegalMovePanics is set by tests.
var illegalMovePanics = false

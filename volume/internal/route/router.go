package route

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
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Router sends operations to the leaders of their copysets. When a leader changes, it sends
// them to the next one: clients only wait longer. It stands between dispatch and
// backend.Replicas. Reads may go to a follower instead (reader.go).
//
//	         route known
//	Submit ───────────────────────────────► Replicas.Submit ──► OpDone ──► done
//	  │ park                                     ▲                │
//	  ▼                                          │                │ error
//	copyset ◄── LeaderIs, ServerLost      dispatch worker         │
//	  │                                          ▲                │
//	  └─► sweep (the router's goroutine) ────────┴────────────────┘
//	        asks peers, cancels, backs off, gives up
//
// The router's goroutine decides what to resend, and must never block. It calls Replicas.Ask and Replicas.Cancel
// itself, because they do not block. Replicas.Submit may block on a server that hangs, so it leaves that call to the
// dispatch workers.
//
// A backend without replicas has a nil *Router. It has nothing to start, stop or wake, never fails
// or stalls, and retries nothing. Only Submit needs a real one.
type Router struct {
	replicas   backend.Replicas
	readers    backend.Readers // nil if only leaders serve reads
	meta       backend.Meta
	session    backend.SessionID
	grant      backend.Grant
	follows    bool // Options.Follows
	yields     bool // Options.Yields
	relocates  bool // Options.Relocates
	tryTimeout time.Duration
	deadline   time.Duration
	now        func() time.Time
	metrics    *Metrics
	log        *slog.Logger
	logLimit   *rate.Limiter
	// resendAfter is how long an operation first waits for its leader's answer before it is sent there again.
	resendAfter time.Duration

	// copysets is replaced, never changed: readers take no lock.
	copysets atomic.Pointer[copysets]
	mu       sync.Mutex // guards reports, and serializes the replacement of copysets
	// reports has the leaders reported for copysets that the volume has not used yet.
	reports map[backend.CopysetID]leaderReport

	// latency is the mean time of an answer. It is shared by all copysets, because a sequential writer uses each too
	// rarely for a mean of its own.
	latency meanLatency

	// fatalErr is what every operation fails with; see FailAll.
	fatalErr atomic.Pointer[error]

	wakeup chan struct{}
	// awake says that the next sweep is scheduled, so Submit need not wake the router.
	awake    atomic.Bool
	random   *rand.Rand // owned by the router's goroutine
	actions  actions    // owned by the router's goroutine
	unlogged int        // stalls not logged since the last line; owned by the router's goroutine
	ctx      context.Context
	cancel   context.CancelFunc
	runs     sync.WaitGroup
	fetchers sync.WaitGroup
}

// copysets is an immutable set of the copysets that a volume has used.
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

// The rate and the burst size of log lines about stalls.
const (
	linesPerSecond = 1
	linesAtOnce    = 8
)

// Options of New. All are required, unless a comment says what zero means.
type Options struct {
	// TryTimeout is how long a leader may take before others are asked.
	TryTimeout time.Duration
	// Deadline is how long an operation is tried before it fails; 0 for ever.
	Deadline time.Duration
	// AppliesRepeats says that the servers cannot recognize a resent change, so an operation is resent to a slow leader
	// as late as possible.
	AppliesRepeats bool
	// Follows says that the open only reads, under another gateway's lease. The router then does not log its fatal
	// error.
	Follows bool
	// Yields says that the open is for background work. It loses the volume to any client, even one at the same
	// gateway, so the loss is not logged as a takeover.
	Yields bool
	// Relocates says that ErrStaleEpoch fails only its own operation, since the chunk may have moved to another pool.
	Relocates bool
	// Now is the clock that is read for each answer.
	Now     func() time.Time
	Metrics *Metrics
	Log     *slog.Logger
	// JitterSeed seeds the jitter of back-offs. 0 chooses a random seed.
	JitterSeed uint64
}

// New returns the router of an open volume, nil if replicas is nil.
func New(replicas backend.Replicas, meta backend.Meta, lease backend.Lease, o Options) (*Router, error) {
	if replicas == nil {
		return nil, nil
	}
	if lease.Session == 0 {
		return nil, fmt.Errorf("%w: the lease of volume %q has no session: changes could not be told apart from another opener's",
			backend.ErrInvalid, lease.Volume.Name)
	}
	r := &Router{
		replicas:   replicas,
		meta:       meta,
		session:    lease.Session,
		grant:      lease.Volume.Grant,
		tryTimeout: o.TryTimeout,
		deadline:   o.Deadline,
		follows:    o.Follows,
		yields:     o.Yields,
		relocates:  o.Relocates,
		now:        o.Now,
		metrics:    o.Metrics,
		log:        o.Log.With("volume", lease.Volume.Name),
		logLimit:   rate.NewLimiter(linesPerSecond, linesAtOnce),
		reports:    make(map[backend.CopysetID]leaderReport),
		wakeup:     make(chan struct{}, 1),
	}
	r.readers, _ = replicas.(backend.Readers)
	r.resendAfter, r.latency.claimAfter = unansweredTries*o.TryTimeout, timing.Of(meta).Volume().Claim
	if o.AppliesRepeats {
		r.resendAfter = unansweredLast
	}
	seed := o.JitterSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	r.random = rand.New(rand.NewPCG(seed, uint64(lease.Session)))
	r.copysets.Store(&copysets{})
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r, nil
}

// Start starts the router's goroutine.
func (r *Router) Start() {
	if r == nil {
		return
	}
	r.metrics.watch(r)
	r.runs.Go(r.run)
	r.replicas.Watch(r)
}

// Stop ends the router, which has no operations left.
func (r *Router) Stop() {
	if r == nil {
		return
	}
	r.replicas.Unwatch(r)
	r.cancel()
	r.runs.Wait() // first, because the router's goroutine starts fetchers
	r.fetchers.Wait()
	r.metrics.unwatch(r)
}

// Submit sends a new operation to its leader, now or as soon as there is one. It sets op.Done. now is a recent reading
// of the clock. A read keeps backend.FlagTrusted only if the leader is trusted (trust.go).
func (r *Router) Submit(op *backend.Op, caller Caller, now time.Time) {
	o := operations.Get().(*Operation)
	c := r.copyset(op.Chunk.Copyset)
	o.router, o.copyset, o.op, o.caller = r, c, op, caller
	o.mayTrust = op.Kind == backend.OpRead && op.Flags.Has(backend.FlagTrusted)
	op.Done = o
	send, wake, err := c.admit(o, now)
	if err != nil {
		op.Err = err
		o.complete(time.Now())
		return
	}
	// The router is woken first: Submit may wait for a server that hangs, and the operation must time out meanwhile.
	if wake || !r.awake.Load() {
		r.Wake()
	}
	if send {
		r.replicas.Submit(op)
		o.unpin()
	}
}

// Resubmit sends an operation that has waited, or was sent before.
func (o *Operation) Resubmit() {
	r := o.router
	if o.copyset.prepareResend(o, time.Now()) {
		r.replicas.Submit(o.op)
		o.unpin()
		return
	}
	r.Wake()
}

// copyset returns the router's state for a copyset, and creates it on first use.
func (r *Router) copyset(id backend.CopysetID) *copyset {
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
	r.Wake()
	return c
}

// LeaderIs implements backend.RouteWatcher.
func (r *Router) LeaderIs(id backend.CopysetID, leader backend.ServerID, term uint64) {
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
	r.Wake()
}

// ServerLost implements backend.RouteWatcher. It is called for every open volume at every failed dial, so it must be
// cheap.
func (r *Router) ServerLost(server backend.ServerID) {
	for _, c := range r.copysets.Load().inOrder {
		if c.serverLost(server) {
			r.Wake()
		}
	}
}

// Idle says whether the router has no operations.
func (r *Router) Idle() bool { return r == nil || !r.awake.Load() }

// Wake makes the router sweep.
func (r *Router) Wake() {
	if r == nil {
		return
	}
	waits.Wake(r.wakeup)
}

// run sweeps when something has happened or is due.
func (r *Router) run() {
	logged := false
	for pause := time.Duration(0); waits.Nap(r.ctx, pause, r.wakeup); {
		next := r.sweep(time.Now())
		if err := r.Fatal(); err != nil && !logged && !r.follows {
			logged = true
			r.logFatal(err)
		}
		pause = waits.Forever
		if !next.IsZero() {
			pause = max(time.Until(next), minSweepPause)
		}
	}
}

// minSweepPause is the shortest time between two sweeps that are due.
const minSweepPause = time.Millisecond

// sweep does what is due for every copyset. It returns when the next sweep is due, zero for
// never.
func (r *Router) sweep(now time.Time) time.Time {
	r.awake.Store(true)
	clock := sweepClock{now: now}
	if busy := r.sweepAll(&clock); busy {
		// While awake is set, Submit need not wake the router. So sweep again by the time that an operation submitted
		// now would time out.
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
			r.Wake()
			break
		}
	}
	return clock.next
}

// sweepAll reports whether there are operations.
func (r *Router) sweepAll(clock *sweepClock) (busy bool) {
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
func (r *Router) carryOut(c *copyset, a *actions) {
	for _, o := range a.cancel {
		r.replicas.Cancel(o.op)
		o.unpin()
	}
	for _, server := range a.ask {
		r.replicas.Ask(server, c.id)
	}
	if a.claim != 0 {
		r.replicas.Claim(a.claim, c.id)
	}
	for _, o := range a.send {
		o.caller.Requeue(o)
	}
	for _, o := range a.fail {
		o.op.Err = o.finalErr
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

// jitter is a number in [0, 1).
func (r *Router) jitter() float64 { return r.random.Float64() }

// FailAll makes every operation fail with err from now on.
func (r *Router) FailAll(err error) {
	if r != nil && r.fatalErr.CompareAndSwap(nil, &err) {
		r.Wake()
	}
}

// Fatal returns the error that every operation fails with, or nil.
func (r *Router) Fatal() error {
	if r == nil {
		return nil
	}
	if err := r.fatalErr.Load(); err != nil {
		return *err
	}
	return nil
}

func (r *Router) logFatal(err error) {
	switch {
	case !errors.Is(err, backend.ErrStaleEpoch):
		r.log.Error("all requests of the volume fail", "error", err)
	case r.yields:
		r.log.Info("background work has yielded the volume to a newer open")
	default:
		r.log.Warn("another gateway has taken the volume over", "error", err)
	}
}

// illegalMove reports a bug. The volume stays in service.
func (r *Router) illegalMove(from, to routeState) {
	r.metrics.IllegalMoves.Inc()
	if IllegalMovePanics {
		panic(fmt.Sprintf("route went from %v to %v", from, to))
	}
	r.log.Error("bug: a route made a change that is not allowed", "from", from, "to", to)
}

// IllegalMovePanics is set by tests.
var IllegalMovePanics = false

// Grant returns the grant of the open, for calls that bypass the router.
func (r *Router) Grant() backend.Grant { return r.grant }

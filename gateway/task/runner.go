package task

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// OwnerTimeout is how long an owner may be silent before it loses its tasks. It is long enough for an election of the MDS.
	// All other intervals of this package derive from it.
	OwnerTimeout = 20 * time.Second
	// KeepEnded is how long a task is listed after its end, at least. The newest keepCount stay longer.
	KeepEnded = 10 * time.Minute
	keepCount = 100
	// queueDepth is how many waiting tasks of each queue one scan tries, since other gateways may claim the first ones
	// meanwhile.
	queueDepth = 64
)

// Meta is what a Runner needs of backend.Meta.
type Meta interface {
	Record(ctx context.Context, key string) (backend.Record, error)
	Records(ctx context.Context, prefix string) ([]backend.Record, error)
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	DeleteRecord(ctx context.Context, key string, version uint64) error
}

// Options of New.
type Options struct {
	// Owner names this gateway. It is unique, and the same after a restart. Host names its machine.
	Owner, Host string
	// Group, if set, names the gateways that can run this one's tasks, where others share the records too.
	Group string
	// ReadOnly runners only show tasks.
	ReadOnly bool
	Logger   *slog.Logger
}

// Runner is a gateway's access to the tasks. Methods may be called concurrently.
type Runner struct {
	meta  Meta
	opts  Options
	kinds map[string]Kind
	wake  chan struct{}
	slots *slots
	// follower keeps index up to date.
	follower *records.Follower
	index    *index
	// firstSeen has, by record version, when Serve first saw that version. Versions are unique across records. Only the
	// goroutine of Serve uses it.
	firstSeen map[uint64]time.Time
	ended     func(context.Context, Task) // may be nil
	runs      sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	running map[string]*Run
	left    waits.Broadcast
}

// New returns a runner that does no work until Serve.
func New(meta Meta, o Options) *Runner {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	r := &Runner{
		meta: meta, opts: o, kinds: map[string]Kind{}, wake: make(chan struct{}, 1), slots: newSlots(),
		running: map[string]*Run{},
	}
	r.index = newIndex(r.queues, r.queueOf)
	r.follower = records.Follow(records.FeedOf(meta), keyPrefix, r.index.apply)
	return r
}

// queues says whether this gateway would claim a task as soon as it has a free slot, and not before.
func (r *Runner) queues(rec *record) bool {
	kind, known := r.kinds[rec.Kind]
	return known && !kind.Urgent && rec.State == Waiting && !rec.Stopping() && r.mayRun(rec)
}

func (r *Runner) mayRun(rec *record) bool {
	handed := r.kinds[rec.Kind].Portable && rec.Owner == r.opts.Owner
	return rec.Host == "" || rec.Host == r.opts.Host || rec.Host == r.opts.Group || handed
}

func (r *Runner) queueOf(rec *record) string {
	if name := r.kinds[rec.Kind].Queue; name != nil {
		return name(rec.Args)
	}
	return ""
}

// Register adds a kind of work, before Serve. Tasks of unknown kinds are left to other gateways.
func (r *Runner) Register(name string, kind Kind) { r.kinds[name] = kind }

// Wake says that records may have changed. While all tasks have ended, the runner does not poll.
func (r *Runner) Wake() {
	waits.Wake(r.wake)
}

// Serve runs tasks until ctx ends. Then it hands back those that it has, and returns.
func (r *Runner) Serve(ctx context.Context) {
	defer r.runs.Wait()
	for ctx.Err() == nil && !r.opts.ReadOnly {
		var again <-chan time.Time
		if r.scan(ctx) {
			again = time.After(OwnerTimeout / 10)
		}
		select {
		case <-again:
		case <-r.wake:
		case <-ctx.Done():
		}
	}
}

// scan claims the tasks that this gateway can run, and deletes expired records. It reports whether any task may be
// unfinished, in which case the caller scans again soon.
func (r *Runner) scan(ctx context.Context) (unfinished bool) {
	if r.follower.Refresh(ctx) != nil {
		r.firstSeen = nil // the owners could not renew either
		return true
	}
	seen := map[uint64]time.Time{}
	for _, rec := range r.index.unfinished(queueDepth) {
		seen[rec.version] = cmp.Or(r.firstSeen[rec.version], time.Now())
		r.consider(ctx, rec, time.Since(seen[rec.version]))
	}
	for _, rec := range r.index.expired() {
		if r.meta.DeleteRecord(ctx, keyPrefix+rec.ID, rec.version) != nil {
			break // another gateway deletes them, or the next scan does
		}
	}
	r.firstSeen = seen
	return len(seen) > 0
}

func (r *Runner) consider(ctx context.Context, rec *record, silent time.Duration) {
	r.mu.Lock()
	run := r.running[rec.ID]
	r.mu.Unlock()
	_, known := r.kinds[rec.Kind]
	abandoned := silent >= OwnerTimeout
	switch {
	case run != nil:
		if rec.Cancel {
			run.cancel()
		}
	case !known:
	case !r.mayRun(rec) && !(rec.Cancel && abandoned): // its machine may be gone for good
	case rec.State == Waiting || rec.Owner == r.opts.Owner || abandoned:
		r.claim(ctx, new(*rec))
	}
}

func (r *Runner) claim(ctx context.Context, rec *record) {
	run := &Run{runner: r, claimed: rec, slot: slotState{queue: rec.queue}, checkpoint: rec.Checkpoint, position: rec.Position, total: rec.Total}
	if !rec.Stopping() && !r.kinds[rec.Kind].Urgent {
		if !r.slots.take(&run.slot) {
			return
		}
	}
	rec.State, rec.Owner, rec.Claim = Running, r.opts.Owner, rand.Text()
	if r.put(ctx, rec) != nil {
		r.slots.free(&run.slot, false)
		return
	}
	owned, lose := context.WithCancel(ctx)
	wanted, cancel := context.WithCancel(owned)
	run.lose, run.cancel = lose, cancel
	run.log = r.opts.Logger.With("task", rec.ID, "kind", rec.Kind, "subject", rec.Subject)
	r.mu.Lock()
	r.running[rec.ID] = run
	r.mu.Unlock()
	r.runs.Go(func() { run.renew(owned) })
	r.runs.Go(func() {
		run.execute(owned, wanted)
		lose()
		r.mu.Lock()
		delete(r.running, rec.ID)
		r.left.Wake()
		r.mu.Unlock()
	})
}

// OnEnd sets a function that is called after each task that ends on this gateway. Call it before Serve.
func (r *Runner) OnEnd(ended func(context.Context, Task)) { r.ended = ended }

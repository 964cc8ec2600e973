package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// Options of Open.
type Options struct {
	// Owner is who opens the volume, as others see it. Required.
	Owner string
	Mode  backend.OpenMode
	// Limits is the parent of the volume's own limits; nil for none.
	Limits *Limits
	// MaxRequests and MaxBytes bound the requests in flight on this volume.
	MaxRequests, MaxBytes int64
	// Stats receives the latencies of the stages; nil for none.
	Stats *Stats
	Log   *slog.Logger
	// Backup returns the source of a volume that has backend.FromBackup, without any IO; nil refuses those.
	Backup func(backend.VolumeInfo) Backup
	// ReadOnly keeps the volume from storing what it has read from a backup.
	ReadOnly bool

	// The rest is for a backend with replicas.

	// Deadline is how long an operation is tried before it fails; 0 for ever.
	Deadline time.Duration
	// TryTimeout is how long a leader may take to answer before the volume asks the other
	// servers who leads; 0 for DefaultTryTimeout.
	TryTimeout time.Duration

	jitterSeed uint64 // of back-offs; 0 for a random one
	follows    bool   // see Follow
}

// DefaultTryTimeout is how long a leader may take before others are asked.
const DefaultTryTimeout = 300 * time.Millisecond

// Limits of a volume that asks for no others.
const (
	DefaultMaxRequests = 4096
	DefaultMaxBytes    = 64 << 20
)

// Volume is an open volume. All methods may be called concurrently.
type Volume struct {
	id         backend.VolumeID
	name       string
	epoch      backend.Epoch
	follows    bool   // see Follow
	partial    bool   // only Meta knows the holes: see backend.VolumeInfo and backend.Lacks
	cloned     bool   // see backend.VolumeInfo
	isSource   bool   // it is the snapshot below a clone
	clone      *clone // nil for a volume that was opened without a source
	geometry   backend.Geometry
	size       atomic.Int64
	meta       backend.Meta
	chunks     backend.Chunks
	traits     backend.Traits
	blocks     *blockWriter  // nil on a backend that lacks nothing
	router     *route.Router // nil, and still usable, on a backend without replicas
	lease      lease
	limits     *Limits
	stats      *Stats
	deadline   time.Duration // see Options
	tryTimeout time.Duration // see Options
	owner      string        // see Options
	log        *slog.Logger

	qos       backend.QoS              // at the open
	limitMu   sync.Mutex               // serialises limit
	throttle  atomic.Pointer[throttle] // nil for none
	throttled *queue[*Request]         // nil before the first throttle
	aio       *queue[*Request]
	dispatch  []*queue[*piece]
	resend    []*queue[*route.Operation] // on replicas

	queued inflight

	parkedMu      sync.Mutex // guards all below
	parked        map[question]*waiters
	parkedTimer   *time.Timer // runs while requests are parked
	checkingOwner bool        // checkOwner runs

	resuming atomic.Bool                        // resume runs
	opened   atomic.Pointer[backend.VolumeInfo] // see backend.Resumption

	// tailMu serialises growTo.
	tailMu sync.Mutex

	// gate counts requests in flight; see enter.
	gate    atomic.Int64
	drained chan struct{} // closed when the gate is, and no request is in flight

	ctx       context.Context // ends waits for the MDS and the throttle
	cancel    context.CancelFunc
	throttler sync.WaitGroup
	splitters sync.WaitGroup
	resolvers sync.WaitGroup // goroutines that ask the backend, and their operations
	senders   sync.WaitGroup
}

// Open opens the volume under a new lease. If another gateway had it, and may not know that
// it has lost it, requests wait until the storage refuses that gateway; see claim.
func Open(ctx context.Context, meta backend.Meta, chunks backend.Chunks, name string, o Options) (*Volume, error) {
	lease, err := meta.OpenVolume(ctx, name, o.Owner, o.Mode)
	if err != nil {
		return nil, err
	}
	v, err := newVolume(ctx, meta, chunks, lease, o)
	claim := lease.Taken && backend.TraitsOf(meta, chunks).Replicas != nil
	switch {
	case err != nil && claim:
		return nil, err // not closed, so that the next lease is Taken too
	case err != nil:
		return nil, errors.Join(err, meta.CloseVolume(context.WithoutCancel(ctx), lease.Volume.ID, lease.Epoch))
	case claim:
		v.start()
		v.resolvers.Go(v.claim)
	default:
		v.claimed()
		v.start()
	}
	return v, nil
}

func newVolume(ctx context.Context, meta backend.Meta, chunks backend.Chunks, lease backend.Lease, o Options) (*Volume, error) {
	segments, err := meta.Segments(ctx, lease.Volume.ID)
	if err != nil {
		return nil, err
	}
	if o.MaxRequests <= 0 {
		o.MaxRequests = DefaultMaxRequests
	}
	if o.MaxBytes <= 0 {
		o.MaxBytes = DefaultMaxBytes
	}
	if o.Stats == nil {
		o.Stats = NewStats(nil)
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.TryTimeout <= 0 {
		o.TryTimeout = DefaultTryTimeout
	}
	v := &Volume{
		id:         lease.Volume.ID,
		name:       lease.Volume.Name,
		epoch:      lease.Epoch,
		follows:    o.follows,
		geometry:   lease.Volume.Geometry,
		partial:    lease.Volume.Partial,
		cloned:     lease.Volume.Cloned,
		meta:       meta,
		chunks:     chunks,
		traits:     backend.TraitsOf(meta, chunks),
		limits:     NewLimits(o.Limits, o.MaxRequests, o.MaxBytes),
		stats:      o.Stats,
		deadline:   o.Deadline,
		tryTimeout: o.TryTimeout,
		owner:      o.Owner,
		log:        o.Log,
		aio:        newQueue[*Request](),
		parked:     make(map[question]*waiters),
		drained:    make(chan struct{}),
	}
	v.partial = v.partial || v.traits.OtherWriters
	v.blocks = newBlockWriter(v)
	v.lease.claimed = make(chan struct{})
	for i := range segments {
		v.lease.addSegment(&segments[i])
	}
	v.qos = lease.Volume.QoS
	v.opened.Store(&lease.Volume)
	v.size.Store(lease.Volume.Size)
	v.ctx, v.cancel = context.WithCancel(context.Background())
	v.router, err = route.New(v.traits.Replicas, meta, lease, route.Options{TryTimeout: o.TryTimeout, Deadline: o.Deadline,
		Follows: o.follows, Now: Now, Metrics: o.Stats.route, Log: o.Log, JitterSeed: o.jitterSeed})
	if err != nil {
		v.cancel()
		return nil, err
	}
	if lease.Volume.Source != 0 {
		o.follows = false // a source is read under its own epoch
		if v.clone, err = v.openClone(ctx, lease.Volume, o); err != nil {
			v.cancel()
			return nil, err
		}
	}
	return v, nil
}

func (v *Volume) start() {
	v.limit(v.qos)
	for range splitWorkers {
		v.splitters.Go(v.splitRun)
	}
	v.startDispatch()
	v.router.Start()
}

// ID, Name, Epoch, Geometry and Size describe the volume. Size is in bytes, and may grow.
func (v *Volume) ID() backend.VolumeID       { return v.id }
func (v *Volume) Name() string               { return v.name }
func (v *Volume) Epoch() backend.Epoch       { return v.epoch }
func (v *Volume) Geometry() backend.Geometry { return v.geometry }
func (v *Volume) Size() int64                { return v.size.Load() }

// Queued returns the number of submitted requests that are not complete, and the age of the
// oldest.
func (v *Volume) Queued() (requests int, oldest time.Duration) { return v.queued.oldest() }

// Limits are the volume's permits.
func (v *Volume) Limits() *Limits { return v.limits }

// checkData is Check, and checks the length of the data.
func (v *Volume) checkData(r *Request) error {
	if (r.Op == backend.OpRead || r.Op == backend.OpWrite) && int64(len(r.Data)) != r.Len {
		return fmt.Errorf("%w: buffer of %d bytes for a %v of %d", backend.ErrInvalid, len(r.Data), r.Op, r.Len)
	}
	return v.Check(r)
}

// Check returns why the volume would refuse a request, or nil. It ignores the data: a front
// end may serve a request in pieces, but must refuse it as a whole.
func (v *Volume) Check(r *Request) error {
	switch r.Op {
	case backend.OpFlush:
		return nil
	case backend.OpRead, backend.OpWrite:
	case backend.OpZero:
		if r.Flags.Has(backend.FlagNoHole | backend.FlagFastZero) {
			// Keeping the space means writing zeros, which is never fast.
			return backend.ErrNotSupported
		}
		if v.traits.NoTrim && r.Flags.Has(backend.FlagFastZero) {
			return errNoFastZero
		}
	case backend.OpTrim:
		if v.traits.NoTrim {
			return errNoTrim
		}
	default:
		return fmt.Errorf("%w: operation %d", backend.ErrInvalid, r.Op)
	}
	return v.checkRange(r.Off, r.Len)
}

// nothingToDo says whether r has no bytes to serve.
func (v *Volume) nothingToDo(r *Request) bool { return r.Len == 0 && r.Op != backend.OpFlush }

// closedBit of the gate keeps new requests out. The lower bits count those in flight.
const closedBit = 1 << 62

// enter counts a request, unless the volume is closing. Every success needs one exit.
func (v *Volume) enter() bool {
	if v.gate.Add(1)&closedBit == 0 {
		return true
	}
	v.exit()
	return false
}

func (v *Volume) exit() {
	if v.gate.Add(-1) == closedBit {
		v.signalDrained()
	}
}

// signalDrained may be called more than once: a late enter that is refused also exits.
func (v *Volume) signalDrained() {
	v.parkedMu.Lock()
	defer v.parkedMu.Unlock()
	select {
	case <-v.drained:
	default:
		close(v.drained)
	}
}

// Replicated says whether the volume has replicas. Then other gateways can reach it too.
func (v *Volume) Replicated() bool { return v.router != nil }

// Lost returns the error that every request fails with, once another gateway has opened the
// volume; nil before.
func (v *Volume) Lost() error { return v.router.Fatal() }

// Close waits for the requests in flight, flushes the volume and closes the lease. When ctx
// ends first, requests that wait for the MDS, the throttle or a leader fail. Close still
// waits for those in the backend, which uses their buffers; replicas cancel them.
func (v *Volume) Close(ctx context.Context) error {
	before := v.gate.Or(closedBit)
	if before&closedBit != 0 {
		return fmt.Errorf("volume %q: %w", v.name, backend.ErrClosed)
	}
	if before == 0 {
		v.signalDrained()
	}
	clean := false
	select {
	case <-v.drained:
		clean = v.lease.sole.Load()
	case <-ctx.Done():
		v.giveUp(fmt.Errorf("%w: volume %q was closed before its requests were served", backend.ErrIO, v.name))
		<-v.drained
	}
	v.stop()
	if v.follows {
		return nil // it has no lease, and has written nothing
	}
	err := v.flushNow()
	// If changes were given up, or an earlier opener is not shut out, some of their changes
	// may still take effect. Then the lease stays open, so that the next open is Taken.
	if !v.Replicated() || clean {
		err = cmp.Or(err, v.meta.CloseVolume(context.WithoutCancel(ctx), v.id, v.epoch))
	}
	if err != nil {
		return fmt.Errorf("close volume %q: %w", v.name, err)
	}
	return nil
}

// giveUp fails the requests that wait, also for a source.
func (v *Volume) giveUp(err error) {
	v.cancel()
	v.router.FailAll(err)
	if v.clone != nil {
		v.clone.source.giveUp(err)
	}
}

// stop ends the stages in the order in which requests pass them.
func (v *Volume) stop() {
	v.cancel() // also ends the volume's own questions
	v.router.Wake()
	if v.throttled != nil {
		v.throttled.close()
		v.throttler.Wait()
	}
	v.resolvers.Wait()
	v.aio.close()
	v.splitters.Wait()
	v.stopDispatch()
	v.router.Stop()
	if v.clone != nil {
		v.clone.source.stop() // it has no lease, and no requests but those of v
	}
}

// flushNow flushes without the stages.
func (v *Volume) flushNow() error {
	if v.Replicated() {
		return v.Lost()
	}
	done := make(flushed, 1)
	v.chunks.Submit(&backend.Op{Kind: backend.OpFlush, Volume: v.id, Epoch: v.epoch, Done: done})
	return <-done
}

type flushed chan error

func (f flushed) OpDone(op *backend.Op) { f <- op.Err }

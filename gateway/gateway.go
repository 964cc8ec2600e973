package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// Options of New. The zero value works.
type Options struct {
	// ReadOnly refuses every change to every volume.
	ReadOnly bool
	// MaxRequests and MaxBytes bound what all volumes together have in flight.
	MaxRequests, MaxBytes int64
	// Owner names this gateway to others that want its volumes.
	Owner   string
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// TakeOver opens volumes that another gateway has open, which loses them.
	TakeOver bool
	// Deadline is how long an operation on replicas is tried before it fails, 0
	// for as long as it takes; TryTimeout how long a leader may take before
	// others are asked, 0 for the default.
	Deadline, TryTimeout time.Duration
	// Disk of the volumes; nil where it is not one of this machine.
	Disk Disk
	// Backup is that of volume.Options.
	Backup func(backend.VolumeInfo) volume.Backup
	// Troubles returns those that the gateway cannot see by itself; nil for none.
	Troubles func() []backend.Trouble
	// Version, DataDir and ClusterTLS are shown by Status.
	Version, DataDir, ClusterTLS string
	// CurveBS is shown by Status; nil on other backends.
	CurveBS *CurveBS
}

// Limits of a gateway that asks for no others.
const (
	DefaultMaxRequests = 16384
	DefaultMaxBytes    = 96 << 20
)

// closeTimeout bounds how long the close of an export waits for requests that
// themselves wait for the MDS.
const closeTimeout = 30 * time.Second

// Gateway owns the exports table.
type Gateway struct {
	meta      backend.Meta
	chunks    backend.Chunks
	traits    backend.Traits
	opts      Options
	log       *slog.Logger
	limits    *volume.Limits
	buffers   *bufferPool
	shares    shares
	stages    *volume.Stats
	stats     *stats
	clients   clients
	failing   failing
	metaWatch metaWatch
	reach     reach
	started   time.Time
	borrowed  sync.Map // the loans under way, by the id of their volume

	mu                 sync.Mutex // guards all below
	renewal, heartbeat renewal
	// exports by exportKey: those that are open, opening or closing.
	exports map[string]*export
	// lost are exports whose volume was taken over, and that still have clients.
	lost         map[*export]struct{}
	listeners    []string
	openNBD      []string
	limitSources []func() []string
	closed       bool
}

// New returns a gateway on a backend. It does not own the backend.
func New(meta backend.Meta, chunks backend.Chunks, o Options) *Gateway {
	if o.MaxRequests <= 0 {
		o.MaxRequests = DefaultMaxRequests
	}
	if o.MaxBytes <= 0 {
		o.MaxBytes = DefaultMaxBytes
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Owner == "" {
		host, _ := os.Hostname()
		o.Owner = fmt.Sprintf("gateway %s pid %d", host, os.Getpid())
	}
	g := &Gateway{
		meta:    meta,
		chunks:  chunks,
		traits:  backend.TraitsOf(meta, chunks),
		opts:    o,
		log:     o.Logger,
		limits:  volume.NewLimits(nil, o.MaxRequests, o.MaxBytes),
		stages:  volume.NewStats(o.Metrics),
		failing: failing{log: o.Logger, curveBS: o.CurveBS != nil},
		started: time.Now(),
		exports: make(map[string]*export),
		lost:    make(map[*export]struct{}),
	}
	g.renewal, g.heartbeat = renewal{gateway: g, run: g.renewLeases}, renewal{gateway: g, run: g.sendHeartbeats}
	g.buffers = &bufferPool{limit: o.MaxBytes, shares: &g.shares}
	g.stats = newStats(g, o.Metrics)
	return g
}

// Traits are those of the gateway's backend.
func (g *Gateway) Traits() backend.Traits { return g.traits }

// Info describes an export without opening it.
type Info struct {
	Name      string
	Size      int64
	BlockSize int64
	ReadOnly  bool
	// NoTrim: the storage cannot free a part of a volume. Trims and fast zeroing are refused.
	NoTrim bool
}

// Describe looks a volume up without opening it. ErrNotFound.
func (g *Gateway) Describe(ctx context.Context, name string) (Info, error) {
	if g.opts.Disk != nil {
		g.opts.Disk.CheckDisk() // Info.ReadOnly depends on it
	}
	// An open export is known without asking Meta, so clients can connect to it while the MDS is
	// away.
	if e := g.lookup(strings.TrimPrefix(name, "/")); e != nil {
		return e.info(), nil
	}
	v, err := g.meta.Volume(ctx, name)
	if err != nil {
		return Info{}, err
	}
	readOnly := g.readOnly() || v.State == backend.VolumeSnapshot
	return Info{Name: v.Name, Size: v.Size, BlockSize: v.Geometry.BlockSize, ReadOnly: readOnly, NoTrim: g.traits.NoTrim}, nil
}

// List returns the names of all exports.
func (g *Gateway) List(ctx context.Context) ([]string, error) {
	volumes, err := g.meta.Volumes(ctx, "")
	if err != nil {
		return nil, err
	}
	names := make([]string, len(volumes))
	for i, v := range volumes {
		names[i] = v.Name
	}
	return names, nil
}

// Open returns a handle of the export, and opens the volume for the first one. It is for
// disks: a write through another gateway does not take the volume over. Every success needs
// one Release. ErrNotFound, ErrBusy, ErrClosed.
func (g *Gateway) Open(ctx context.Context, name string) (*Handle, error) {
	if g.opts.ReadOnly && g.traits.OtherWriters {
		return g.OpenToRead(ctx, name)
	}
	return g.open(ctx, name, false)
}

// OpenOrStandBy is Open for clients that can use a volume while another gateway has it, such as the
// target of a live migration: they read, and their first write takes the volume over.
func (g *Gateway) OpenOrStandBy(ctx context.Context, name string) (*Handle, error) {
	if g.opts.ReadOnly {
		return g.openToInspect(ctx, name)
	}
	return g.open(ctx, name, true)
}

func (g *Gateway) open(ctx context.Context, name string, mayStandBy bool) (*Handle, error) {
	h, err := g.openFor(ctx, name, mayStandBy)
	if err == nil && !mayStandBy {
		h.export.noteDisk(ctx)
	}
	return h, err
}

// openFor returns a handle of an export that has its volume or, if mayStandBy, follows it.
func (g *Gateway) openFor(ctx context.Context, name string, mayStandBy bool) (*Handle, error) {
	// Clients may write a name in more than one way; the table has one of them.
	info, err := g.Describe(ctx, name)
	if err != nil {
		return nil, err
	}
	if mayStandBy {
		g.lookAtOwner(ctx, info.Name)
	}
	e, err := g.acquire(ctx, info.Name, 0, mayStandBy)
	if err != nil {
		return nil, err
	}
	if s := e.standby.Load(); s != nil && !mayStandBy {
		if err := s.claim(ctx); err != nil {
			e.release()
			return nil, err
		}
	}
	return newHandle(e), nil
}

// OpenAlone is Open for work that no client may disturb. Until the handle is released, other opens at this
// gateway fail with refusal. ErrBusy if the volume is open.
func (g *Gateway) OpenAlone(ctx context.Context, name string, refusal error) (*Handle, error) {
	e, err := g.acquireAlone(ctx, &export{name: name, refusal: refusal, readOnly: g.opts.ReadOnly})
	if err != nil {
		return nil, err
	}
	e.noteDisk(ctx)
	return newHandle(e), nil
}

// acquireAlone opens e, which has a name and a refusal.
func (g *Gateway) acquireAlone(ctx context.Context, e *export) (*export, error) {
	name := e.name
	if _, err := g.stableExport(ctx, name); err != nil { // its last client may just have left
		return nil, err
	}
	e.gateway, e.ready, e.handles = g, make(chan struct{}), 1
	g.mu.Lock()
	closed, taken := g.closed, g.exports[name] != nil
	if !closed && !taken {
		g.exports[name] = e
	}
	g.mu.Unlock()
	switch {
	case closed:
		return nil, fmt.Errorf("gateway is shutting down: %w", backend.ErrClosed)
	case taken:
		return nil, g.openHere(name, fmt.Errorf("%w: volume %q is open here: stop its clients, which `status` shows", backend.ErrBusy, name))
	}
	return e.open(ctx, false)
}

// acquire returns the open export, with one more handle counted.
func (g *Gateway) acquire(ctx context.Context, name string, readersOf backend.VolumeID, mayStandBy bool) (*export, error) {
	key, readOnly := exportKey(name, readersOf), g.opts.ReadOnly || g.isSnapshot(name) || readersOf != 0
	for {
		g.mu.Lock()
		if g.closed {
			g.mu.Unlock()
			return nil, fmt.Errorf("gateway is shutting down: %w", backend.ErrClosed)
		}
		e := g.exports[key]
		if e == nil {
			e = &export{gateway: g, name: name, readersOf: readersOf, readOnly: readOnly, ready: make(chan struct{}), handles: 1}
			g.exports[key] = e
			g.mu.Unlock()
			return e.open(ctx, mayStandBy)
		}
		changing := e.ready
		if e.opened && !e.closing {
			if e.refusal != nil {
				g.mu.Unlock()
				return nil, fmt.Errorf("open volume %q: %w", name, e.refusal)
			}
			if e.isLost() {
				g.setAside(e)
				g.mu.Unlock()
				continue
			}
			e.handles++
			g.mu.Unlock()
			return e, nil
		}
		g.mu.Unlock()
		// It is opening or closing.
		select {
		case <-changing:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// lookup returns the open export of that name, or nil.
func (g *Gateway) lookup(name string) *export {
	g.mu.Lock()
	defer g.mu.Unlock()
	if e := g.exports[name]; e != nil && e.opened && !e.closing {
		return e
	}
	return nil
}

// openExports returns the exports that are open.
func (g *Gateway) openExports() []*export {
	g.mu.Lock()
	defer g.mu.Unlock()
	var open []*export
	for _, e := range g.exports {
		if e.opened && !e.closing {
			open = append(open, e)
		}
	}
	return open
}

// AddOpenNBD notes an address for Status.OpenNBD.
func (g *Gateway) AddOpenNBD(address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.openNBD = append(g.openNBD, address)
}

// AddListener notes an address for Status.
func (g *Gateway) AddListener(address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.listeners = append(g.listeners, address)
}

// KeepForSuccessor has the lease of an open volume outlast this gateway, which is stopping. No other gateway can then
// open the volume before this one has restarted, unless that takes longer than the lease.
func (g *Gateway) KeepForSuccessor(name string) {
	if e := g.lookup(name); e != nil && !g.isSnapshot(name) {
		e.kept.Store(true)
	}
}

// Close closes every export that is still open. The front ends must have stopped.
func (g *Gateway) Close(ctx context.Context) error {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	var errs []error
	for _, e := range g.allExports() {
		errs = append(errs, e.close(ctx))
	}
	g.failing.close()
	return errors.Join(errs...)
}

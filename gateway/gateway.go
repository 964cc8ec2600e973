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
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/onset"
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
	// for as long as it takes.
	Deadline time.Duration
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
	// listedAs is its name in the lists of writers. Unlike the default of Options.Owner, it is that of its successor too.
	listedAs string

	meta      backend.Meta
	chunks    backend.Chunks
	traits    backend.Traits
	opts      Options
	log       *slog.Logger
	limits    *volume.Limits
	relayed   *volume.Limits // the part of limits for commands that other gateways execute
	budgets   volume.Budgets
	buffers   *bufferPool
	shares    shares
	stages    *volume.Stats
	stats     *stats
	clients   clients
	roll      *attachmentReporter
	book      *attach.Book
	refused   onset.Board[refusedKey, *attach.Refusal]
	failing   failing
	metaWatch metaWatch
	reach     reach
	started   time.Time
	borrowed  sync.Map // the loans under way, by the id of their volume

	mu                 sync.Mutex // guards all below
	renewal, heartbeat renewal
	// exports by their key: those that are open, opening or closing.
	exports map[string]*export
	// ended are the attachments whose state is final, and that still have handles.
	ended        map[*attachment]struct{}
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
	listedAs := cmp.Or(o.Owner, "this machine")
	if o.Owner == "" {
		host, _ := os.Hostname()
		o.Owner = fmt.Sprintf("gateway %s pid %d", host, os.Getpid())
	}
	g := &Gateway{
		meta:    meta,
		chunks:  chunks,
		traits:  backend.TraitsOf(meta, chunks),
		opts:    o,
		book:    attach.NewBook(meta, listedAs, o.Logger),
		log:     o.Logger,
		limits:  volume.NewLimits(nil, o.MaxRequests, o.MaxBytes),
		stages:  volume.NewStats(o.Metrics),
		failing: failing{log: o.Logger, curveBS: o.CurveBS != nil},
		started: time.Now(),
		exports: make(map[string]*export),
		ended:   make(map[*attachment]struct{}),
	}
	g.renewal, g.heartbeat = renewal{gateway: g, run: g.renewLeases}, renewal{gateway: g, run: g.sendHeartbeats}
	g.relayed = volume.NewLimits(g.limits, max(1, o.MaxRequests/2), o.MaxBytes/2)
	g.listedAs = listedAs
	g.buffers = &bufferPool{limit: o.MaxBytes, shares: &g.shares, lender: g.traits.Lender}
	g.stats, g.roll = newStats(g, o.Metrics), newAttachmentReporter(g)
	if raiser, raises := meta.(attach.Raiser); raises {
		raiser.OnRaise(g.epochRaised)
	}
	return g
}

// Traits are those of the gateway's backend.
func (g *Gateway) Traits() backend.Traits { return g.traits }

// Info describes an export without opening it.
type Info struct {
	Name      string
	ID        backend.VolumeID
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
	// An open export needs no answer of Meta, so clients can connect to it while the MDS is away.
	if e := g.lookup(strings.TrimPrefix(name, "/")); e != nil && e.refusal == nil && e.refresh(ctx) == nil {
		return e.info(), nil
	}
	v, err := g.visibleVolume(ctx, name)
	if err != nil {
		return Info{}, err
	}
	readOnly := g.readOnly() || v.State == backend.VolumeSnapshot
	return Info{Name: v.Name, ID: v.ID, Size: v.Size, BlockSize: v.Geometry.BlockSize, ReadOnly: readOnly, NoTrim: g.traits.NoTrim}, nil
}

// Listed is an export in a list.
type Listed struct {
	Name string
	ID   backend.VolumeID
}

// List returns all exports.
func (g *Gateway) List(ctx context.Context) ([]Listed, error) {
	volumes, err := g.meta.Volumes(ctx, "")
	if err != nil {
		return nil, err
	}
	all := make([]Listed, len(volumes))
	for i, v := range volumes {
		all[i] = Listed{v.Name, v.ID}
	}
	return all, nil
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

// unlistLocked takes an export out of the table, unless another has its place already.
func (g *Gateway) unlistLocked(e *export) {
	if g.exports[e.key()] == e {
		delete(g.exports, e.key())
	}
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
	for _, e := range g.openExports() {
		if e.name == name && !g.isSnapshot(name) {
			e.kept.Store(true)
		}
	}
}

// Close closes every export that is still open. The front ends must have stopped.
func (g *Gateway) Close(ctx context.Context) error {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	var errs []error
	for _, e := range g.openExports() {
		errs = append(errs, e.close(ctx))
	}
	for _, a := range g.endedAttachments() {
		<-a.left
	}
	g.roll.close()
	g.book.Close()
	g.failing.close()
	return errors.Join(errs...)
}

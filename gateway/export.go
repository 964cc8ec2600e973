package gateway

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// export is an open volume, under the name that clients know.
type export struct {
	gateway *Gateway
	name    string
	// readOnly: every change is refused.
	readOnly bool
	// readersOf is the volume if the export is that of OpenToRead, else 0.
	readersOf backend.VolumeID
	// refusal is what clients get who ask for it, if it is open for one user alone.
	refusal error
	// forRollback: that user is a rollback.
	forRollback bool
	stats       *exportStats
	limits      *volume.Limits // the permits of all its clients

	// current is the open that requests go to. Only an export in standby replaces it.
	current atomic.Pointer[volume.Volume]
	standby atomic.Pointer[standby] // nil for an export that has its volume
	// opens are the goroutines that open the volume again, or close an earlier open.
	opens sync.WaitGroup
	// gone: the metadata do not have the volume any more.
	gone atomic.Bool
	// replaced: the export is in standby, and another volume has got the name of its own.
	replaced atomic.Bool
	// kept: the next gateway of this name will open the volume again, so the close keeps the lease.
	kept atomic.Bool
	// migratable counts the handles of disks that let another gateway take the volume over.
	migratable atomic.Int32
	// multipath counts the handles of OpenMultipath, and singlePath all others.
	multipath, singlePath atomic.Int32
	// updated is the channel of Handle.Updated, or nil.
	updated atomic.Pointer[chan struct{}]
	// missed: a request has failed since the volume was lost.
	missed atomic.Bool
	// takenBy is the gateway that has taken the volume over, "" for unknown.
	takenBy atomic.Value

	// Guarded by gateway.mu:
	handles int
	opened  bool // the volume is open
	closing bool
	ready   chan struct{} // closed when the present open or close has ended
}

// volume is the open that requests go to.
func (e *export) volume() *volume.Volume { return e.current.Load() }

func (e *export) key() string { return exportKey(e.name, e.readersOf) }

// options of an open of a volume.
func (g *Gateway) options(mode backend.OpenMode) volume.Options {
	return volume.Options{
		Owner: g.opts.Owner,
		Mode:  mode,
		// The permits of one volume leave some for the others.
		MaxRequests: g.opts.MaxRequests / 2,
		MaxBytes:    g.opts.MaxBytes * 3 / 4,
		Limits:      g.limits,
		Stats:       g.stages,
		Log:         g.log,
		Deadline:    g.opts.Deadline,
		TryTimeout:  g.opts.TryTimeout,
		Backup:      g.opts.Backup,
		ReadOnly:    g.opts.ReadOnly,
	}
}

// open opens the volume for the first handle. Where another gateway has it, the export
// is in standby if mayStandBy.
func (e *export) open(ctx context.Context, mayStandBy bool) (*export, error) {
	g := e.gateway
	v, err := e.openVolume(ctx, mayStandBy)
	if err == nil {
		awaitClaim(ctx, v)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	defer close(e.ready)
	if err != nil {
		delete(g.exports, e.key())
		return nil, err
	}
	e.current.Store(v)
	e.limits = v.Limits()
	e.stats = g.stats.forExport(e.name)
	e.opened = true
	g.renewal.begin()
	if e.standby.Load() == nil {
		g.log.Info("export opened", "volume", e.name, "size", v.Size(), "epoch", v.Epoch())
	}
	return e, nil
}

func (e *export) openVolume(ctx context.Context, mayStandBy bool) (*volume.Volume, error) {
	g := e.gateway
	if e.readersOf != 0 || mayStandBy && g.traits.OtherWriters {
		return e.standBy(ctx, backend.ErrNotSupported)
	}
	mode := backend.OpenExclusive
	if e.forRollback {
		mode = backend.OpenRollback
	} else if g.opts.TakeOver {
		mode = backend.OpenTakeOver
	} else if mayStandBy {
		// The owner may still serve the volume though the MDS does not hear from it: a client
		// that only reads must not take the volume away.
		info, err := g.meta.Volume(ctx, e.name)
		if err != nil {
			return nil, err
		}
		if info.Owner != "" && info.Owner != g.opts.Owner {
			if v, err := e.standBy(ctx, backend.ErrBusy); !errors.Is(err, backend.ErrBusy) {
				return v, err
			}
		}
	}
	v, err := volume.Open(ctx, g.meta, g.chunks, e.name, g.options(mode))
	if mayStandBy && errors.Is(err, backend.ErrBusy) {
		return e.standBy(ctx, err)
	}
	return v, err
}

// claimPatience is how long a new client waits until earlier openers are shut out.
const claimPatience = 3 * time.Second

// awaitClaim returns when no write of an earlier opener can land any more. While a copyset has no
// leader that takes long: after claimPatience the requests of the client wait instead.
func awaitClaim(ctx context.Context, v *volume.Volume) {
	ctx, cancel := context.WithTimeout(ctx, claimPatience)
	defer cancel()
	_ = v.AwaitClaim(ctx) // an error that lasts fails the requests
}

// info describes an open export as it is now.
func (e *export) info() Info {
	return Info{
		Name:      e.name,
		Size:      e.volume().Size(),
		BlockSize: e.volume().Geometry().BlockSize,
		ReadOnly:  e.readOnly || e.gateway.readOnly(),
		NoTrim:    e.gateway.traits.NoTrim,
	}
}

// retain keeps an export open that has a handle already, until release.
func (e *export) retain() {
	e.gateway.mu.Lock()
	defer e.gateway.mu.Unlock()
	e.handles++
}

// release gives a handle back. The last one flushes and closes the volume.
func (e *export) release() {
	g := e.gateway
	g.mu.Lock()
	e.handles--
	last := e.handles == 0 && !e.closing
	g.mu.Unlock()
	if !last {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	switch err := e.close(ctx); {
	case errors.Is(err, backend.ErrStaleEpoch):
		g.log.Info("another gateway had taken the volume over before it was closed here", "volume", e.name)
	case err != nil:
		g.log.Error("export did not close cleanly", "volume", e.name, "error", err)
	}
}

// close closes the volume, once. It does nothing if there is a new handle, unless the gateway
// is being closed.
func (e *export) close(ctx context.Context) error {
	g := e.gateway
	g.mu.Lock()
	if e.closing || (e.handles > 0 && !g.closed) {
		g.mu.Unlock()
		return nil
	}
	e.closing = true
	e.ready = make(chan struct{})
	g.mu.Unlock()

	if s := e.standby.Load(); s != nil {
		s.close(ctx)
	}
	e.opens.Wait()
	end := e.volume().Close
	if e.kept.Load() {
		end = e.volume().Suspend
	}
	err := end(ctx)
	g.mu.Lock()
	if g.exports[e.key()] == e {
		delete(g.exports, e.key())
	}
	delete(g.lost, e)
	rest := g.renewal.end()
	close(e.ready)
	g.mu.Unlock()
	rest()
	g.log.Info("export closed", "volume", e.name)
	return err
}

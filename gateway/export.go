package gateway

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/volume"
)

// export is an open volume, under the name that clients know.
type export struct {
	gateway *Gateway
	name    string
	id      backend.VolumeID
	// readOnly: every change is refused.
	readOnly bool
	// forReaders says that the export never owns its volume. On that of a writer, readers would keep the lease after
	// the writer has left.
	forReaders bool
	// aside says that it is the export of a rollback, beside one whose clients wait for that.
	aside bool
	// refusal is what clients get who ask for it, if it is open for one user alone.
	refusal error
	stats   *exportStats
	limits  *volume.Limits // the permits of all its clients

	// current is the newest open. It is replaced under both turn and mu.
	current atomic.Pointer[volume.Volume]
	// turn is the lock of whoever replaces the open or lets a client write. It is held during calls to the MDS.
	turn     chan struct{}
	waiting  waiting
	shortage shortage
	// background are the goroutines that open the volume again, or close an earlier open. life ends their attempts.
	background              sync.WaitGroup
	life                    context.Context
	stop                    context.CancelFunc
	sayUnopened, sayRefused sync.Once
	// kept: the next gateway of this name will open the volume again, so the close keeps the lease.
	kept atomic.Bool
	// awaited says that a client will come back after the close.
	awaited atomic.Bool
	// updated is the channel of Handle.Updated, or nil.
	updated atomic.Pointer[chan struct{}]

	mu sync.Mutex // guards the fields below and the attachments; it comes before gateway.mu
	// attached are the attachments whose state is not final. The slice is replaced when one leaves.
	attached []*attachment
	// tenure is nil unless the export owns its volume.
	tenure *attach.OpenRecord
	// lists has copies of lists of writers, by their names. They were read since the present open began.
	lists map[string]attach.Writers
	// vacated says that a writer whose policy has Sole has left the present open.
	vacated bool
	// While the export does not own its volume, owner is who does, and missing is not nil if the name does not lead to it.
	owner   string
	missing error

	// Guarded by gateway.mu:
	handles int
	opened  bool // the volume is open
	closing bool
	ready   chan struct{} // closed when the present open or close has ended
}

func newExport(g *Gateway, v backend.VolumeInfo, r attach.Request) *export {
	e := &export{gateway: g, name: v.Name, id: v.ID, forReaders: r.Claim == attach.Never, refusal: r.Refusal,
		turn: make(chan struct{}, 1), ready: make(chan struct{}), handles: 1}
	e.readOnly = g.opts.ReadOnly || g.isSnapshot(v.Name) || e.forReaders
	e.waiting = waiting{export: e, wake: make(chan struct{}, 1)}
	e.life, e.stop = context.WithCancel(context.Background())
	return e
}

// volume is the newest open.
func (e *export) volume() *volume.Volume { return e.current.Load() }

// key is the place of the export in the table. That of readers has the id, because they always look the name up.
func (e *export) key() string {
	if e.aside {
		return e.name + "\x00"
	} else if !e.forReaders {
		return e.name
	}
	return fmt.Sprintf("%s\x00%d", e.name, uint64(e.id))
}

// presentTenure returns nil unless the export owns its volume, as far as it knows.
func (e *export) presentTenure() *attach.OpenRecord {
	e.noteLoss()
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.tenure
}

func (e *export) takeTurn(ctx context.Context) (done func(), err error) {
	if e.life.Err() != nil {
		return nil, backend.ErrClosed
	}
	select {
	case e.turn <- struct{}{}:
		return func() { <-e.turn }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-e.life.Done():
		return nil, backend.ErrClosed
	}
}

// options of an open of a volume.
func (g *Gateway) options() volume.Options {
	return volume.Options{
		Owner: g.opts.Owner,
		// The permits of one volume leave some for the others.
		MaxRequests: g.opts.MaxRequests / 2,
		MaxBytes:    g.opts.MaxBytes * 3 / 4,
		Limits:      g.limits,
		Budgets:     &g.budgets,
		Stats:       g.stages,
		Log:         g.log,
		Deadline:    g.opts.Deadline,
		Backup:      g.opts.Backup,
		ReadOnly:    g.opts.ReadOnly,
		Scratch:     g.buffers.scratch,
	}
}

// open opens the volume for the first attachment.
func (e *export) open(ctx context.Context, r attach.Request) error {
	g := e.gateway
	err := e.openFirst(ctx, r)
	v := e.volume()
	if err == nil && r.Kind != attach.Unit { // a unit opens in the background
		awaitClaim(ctx, v)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	defer close(e.ready)
	if err != nil {
		g.unlistLocked(e)
		return err
	}
	e.limits = v.Limits()
	e.stats = g.stats.forExport(e.name)
	e.opened = true
	g.renewal.begin()
	if !v.State().Follows {
		g.log.Info("export opened", "volume", e.name, "size", v.Size(), "epoch", v.Epoch())
	}
	return nil
}

func (e *export) openFirst(ctx context.Context, r attach.Request) error {
	g := e.gateway
	switch {
	case r.Rollback:
		return e.own(ctx, backend.OpenRollback, attach.Purpose{})
	case r.Claim == attach.AtOnce && r.Stamp != 0:
		return e.own(ctx, returnMode, attach.Purpose{Stamp: r.Stamp, FenceAfterRestore: r.FenceAfterRestore})
	case r.Claim == attach.AtOnce:
		return e.own(ctx, backend.OpenExclusive, attach.Purpose{})
	case e.forReaders, g.traits.OtherWriters:
		return e.standBy(ctx)
	}
	info, err := e.lookUp(ctx)
	if err != nil {
		return err
	}
	// The owner may still serve the volume though the MDS does not hear from it: a client that only reads must not take
	// the volume away.
	if g.opts.TakeOver || !g.isOther(info.Owner) {
		if err := e.ownFound(ctx, info, backend.OpenExclusive, attach.Purpose{}); !errors.Is(err, backend.ErrBusy) {
			return err
		}
	}
	return e.standBy(ctx)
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
		ID:        e.id,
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
	if e.handles == 0 { // no request waits for an open
		e.stop()
	}
	g.mu.Unlock()

	e.waiting.close()
	defer context.AfterFunc(ctx, e.stop)()
	e.background.Wait()
	e.stop()
	e.turn <- struct{}{} // and never given back
	e.background.Wait()
	e.endTenure(ctx)
	end := e.volume().Close
	if e.kept.Load() {
		end = e.volume().Suspend
	}
	err := end(ctx)
	g.mu.Lock()
	g.unlistLocked(e)
	rest := g.renewal.end()
	close(e.ready)
	g.mu.Unlock()
	rest()
	g.log.Info("export closed", "volume", e.name)
	return err
}

// endTenure tells the ledger whether a writer of the export may return. A failure can only fence that one without need,
// or leave an entry behind.
func (e *export) endTenure(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, e.gateway.times().Renew)
	defer cancel()
	switch t := e.presentTenure(); {
	case t == nil:
	case e.kept.Load() || e.awaited.Load() || e.hasStampedWriter():
		_ = t.Keep(ctx)
	default:
		_ = t.End(ctx)
	}
}

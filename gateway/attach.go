package gateway

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// attemptTimeout bounds one attempt of an Attach that retries, so that Request.Again learns why it is waiting.
const attemptTimeout = 10 * time.Second

// Attach makes an attachment and returns a handle for it, which the caller must Release. It is for the front ends of
// this module; other programs use Open and its variants. It fails with ErrNotFound, ErrBusy, ErrStaleEpoch or
// ErrClosed.
func (g *Gateway) Attach(ctx context.Context, r attach.Request) (h *Handle, err error) {
	if r.Again == nil {
		return g.attachOnce(ctx, r)
	}
	err = attach.Retry(ctx, nil, func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		h, err = g.attachOnce(ctx, r)
		return err
	}, r.Again)
	return h, err
}

func (g *Gateway) attachOnce(ctx context.Context, r attach.Request) (*Handle, error) {
	h, err := g.attachUnlessOutdated(ctx, r)
	if r.KeepIfOutdated && errors.Is(err, attach.ErrOutdated) { // attach it as a reader, which disturbs no owner
		if h, err = g.attachUnlessOutdated(ctx, attach.Request{Volume: r.Volume, Granted: r.Granted, Policy: attach.Reader, Kind: r.Kind, Client: r.Client}); err == nil {
			_ = h.attachment.outdate(ctx)
		}
	}
	return h, err
}

func (g *Gateway) attachUnlessOutdated(ctx context.Context, r attach.Request) (*Handle, error) {
	if r.Stamp == attach.OutdatedStamp {
		return nil, attach.ErrOutdated
	}
	if g.opts.Disk != nil {
		g.opts.Disk.CheckDisk() // Info.ReadOnly depends on it
	}
	if err := g.takeFrom(ctx, r); err != nil {
		return nil, err
	}
	r.Policy = g.adapt(r)
	v, err := g.find(ctx, r)
	if err != nil {
		return nil, err
	}
	if v.Bookmark {
		return nil, fmt.Errorf("snapshot %q: %w", v.Name, backend.ErrBookmark)
	}
	of, _ := v.ID.Split()
	if r.Granted != 0 && r.Granted != v.ID && r.Granted != of {
		return nil, replacedError(v.Name)
	}
	if snapshot, err := g.standIn(ctx, r, v); err != nil {
		return nil, err
	} else if snapshot != "" {
		return g.attachStandIn(ctx, r, snapshot)
	}
	err = g.checkIdentity(ctx, r.Identity, v)
	if err == nil {
		err = g.refuseOutdated(ctx, r.Writer, v.Name, v.ID)
	}
	switch {
	case err != nil:
		return nil, err
	case r.Rollback && pairing.CheckWhole(v.State) == nil:
		if err := g.checkUnguarded(v); err != nil {
			return nil, err
		}
	case r.Claim == attach.AtOnceOrUnseen && g.isOther(v.Owner) && !g.opts.TakeOver:
		return nil, fmt.Errorf("%w: %s has volume %q open", backend.ErrBusy, v.Owner, v.Name)
	case r.Claim == attach.AtOnceOrUnseen, r.Claim == attach.IfRestored && v.Restored:
		r.Claim = attach.ByWriting
	case r.Claim == attach.IfRestored:
		r.Claim = attach.Never
	}
	e, err := g.acquire(ctx, v, r)
	if err != nil {
		return nil, err
	}
	defer e.release()
	if e.id != v.ID {
		return nil, replacedError(v.Name)
	}
	a, err := e.admit(ctx, r)
	if err != nil {
		return nil, err
	}
	return newHandle(a), nil
}

// adapt returns the request's policy, adjusted to what this gateway and its backend support.
func (g *Gateway) adapt(r attach.Request) attach.Policy {
	p, snapshot := r.Policy, g.isSnapshot(r.Volume)
	switch {
	case snapshot, g.traits.Replicas == nil: // an open excludes nobody
		p.Claim = attach.AtOnce
	case r.Refusal != nil, p.Claim == attach.Never:
	case g.opts.ReadOnly && (p.Claim == attach.ByWriting || g.traits.OtherWriters):
		p.Claim = attach.IfRestored
	case p.Claim == attach.AtOnceOrUnseen && !g.traits.OtherWriters, r.Stamp != 0:
		p.Claim = attach.AtOnce
	}
	p.EndsOnTakeover = p.EndsOnTakeover || snapshot
	p.Caches = p.Caches && !snapshot && !g.opts.ReadOnly
	p.Multipath = p.Multipath && g.hasFailover()
	return p
}

// find looks up the volume of a request. If the volume is open here already, find does not need an answer from the MDS,
// so that more clients can connect while the MDS is away. It then returns only the name and the id.
func (g *Gateway) find(ctx context.Context, r attach.Request) (backend.VolumeInfo, error) {
	if e := g.lookup(strings.TrimPrefix(r.Volume, "/")); e != nil && e.refusal == nil && !r.Rollback && (r.Claim == attach.AtOnce || r.Claim == attach.ByWriting) {
		e.proveOwner(ctx)
		if e.refresh(ctx) == nil {
			return backend.VolumeInfo{Name: e.name, ID: e.id}, nil
		}
	}
	return g.meta.Volume(ctx, r.Volume)
}

// checkIdentity returns ErrReplaced if the name now leads to another volume than the client's. It runs before the open,
// which would fence that other volume's clients.
func (g *Gateway) checkIdentity(ctx context.Context, want attach.Identity, v backend.VolumeInfo) error {
	if want.Volume != 0 && want.Volume != v.ID {
		return replacedError(v.Name)
	} else if want.Cluster == "" {
		return nil
	}
	switch cluster, err := g.meta.ClusterID(ctx); {
	case errors.Is(err, backend.ErrReadOnly): // an old data directory has no id, and cannot be given one
		return nil
	case err == nil && cluster != want.Cluster:
		return replacedError(v.Name)
	default:
		return err
	}
}

func replacedError(name string) error { return fmt.Errorf("volume %q: %w", name, attach.ErrReplaced) }

// isOther says whether the owner of a volume is another gateway.
func (g *Gateway) isOther(owner string) bool { return owner != "" && owner != g.opts.Owner }

// acquire returns the open export for a request, and opens it if there is none. The caller must release it.
func (g *Gateway) acquire(ctx context.Context, v backend.VolumeInfo, r attach.Request) (*export, error) {
	for fresh := newExport(g, v, r); ; {
		g.mu.Lock()
		e := g.exports[fresh.key()]
		switch {
		case g.closed:
			g.mu.Unlock()
			return nil, fmt.Errorf("gateway is shutting down: %w", backend.ErrClosed)
		case e == nil:
			g.exports[fresh.key()] = fresh
			g.mu.Unlock()
			return fresh, fresh.open(ctx, r)
		case !e.opened || e.closing:
		case r.Rollback && pairing.CheckWhole(v.State) != nil && e.refusal == nil:
			// The export's clients were cut off from the MDS when the rollback began, and now wait for it to end.
			// Waiting for them to leave would deadlock, so the rollback gets a separate export.
			fresh.aside = true
			g.mu.Unlock()
			continue
		case r.Refusal != nil:
			g.mu.Unlock()
			return nil, g.openHere(v.Name, fmt.Errorf("%w: volume %q is open here: stop its clients, which `status` shows", backend.ErrBusy, v.Name))
		case e.refusal != nil:
			g.mu.Unlock()
			return nil, fmt.Errorf("open volume %q: %w", v.Name, e.refusal)
		default:
			e.handles++
			g.mu.Unlock()
			return e, nil
		}
		changing := e.ready
		g.mu.Unlock()
		select {
		case <-changing:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// admit adds an attachment to an open export, and brings it to its initial state.
func (e *export) admit(ctx context.Context, r attach.Request) (*attachment, error) {
	before := e.state()
	a := e.join(r)
	err := e.settle(ctx, a, r.Claim)
	if err == nil && a.State() == attach.Standby {
		// A client in standby has no lease to protect its volume. So report it to the MDS first, and then check that
		// the volume still exists: from then on it cannot be removed.
		e.gateway.roll.flush(ctx, e.id)
		err = e.refresh(ctx)
	}
	if err != nil {
		a.release()
		return nil, err
	}
	if now := e.state(); now.Disk && (!before.Disk || now.Multipath != before.Multipath) {
		e.noteDisk(ctx)
	}
	return a, nil
}

func (e *export) settle(ctx context.Context, a *attachment, claim attach.Claim) error {
	var err error
	switch state := a.State(); {
	case state == attach.Returning && claim != attach.AtOnce: // a further connection of a returning client; its requests will wait
	case state == attach.Returning, state == attach.Standby && claim == attach.AtOnce, state == attach.Holding && a.Caches:
		err = e.provide(ctx, need{attachment: a, claim: true, change: a.Caches})
	}
	if t := e.presentTenure(); err == nil && t != nil && a.Remember != nil {
		return t.Keep(ctx)
	}
	return err
}

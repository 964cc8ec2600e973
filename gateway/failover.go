package gateway

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
)

// An export is multipath while all its clients can also reach the volume through other gateways. Its owner then sends
// heartbeats, and a standby may take the volume soon after they stop. Any other client, such as a block device, needs
// this very gateway to come back, so the export then keeps its whole lease.

// OpenMultipath is Open for a unit of a target that other gateways serve too.
func (g *Gateway) OpenMultipath(ctx context.Context, name string) (*Handle, error) {
	if !g.hasFailover() {
		return g.Open(ctx, name)
	}
	h, err := g.openFor(ctx, name, false)
	if err != nil {
		return nil, err
	}
	h.multipath = true
	h.export.multipath.Add(1)
	h.export.singlePath.Add(-1)
	g.mu.Lock()
	g.heartbeat.begin()
	g.mu.Unlock()
	h.export.noteDisk(ctx)
	return h, nil
}

// FailOver moves the lease of a volume here if its owner has failed; see backend.Presence. An open must follow, which
// fences the former owner. ErrBusy.
func (g *Gateway) FailOver(ctx context.Context, name string) error {
	_, err := g.meta.OpenVolume(ctx, name, g.opts.Owner, backend.OpenFailover)
	return err
}

// hasFailover says whether the MDS of the backend watches owners.
func (g *Gateway) hasFailover() bool { return g.traits.Replicas != nil && !g.traits.OtherWriters }

func (e *export) isMultipath() bool {
	return e.multipath.Load() > 0 && e.singlePath.Load() == 0 && !e.kept.Load()
}

// endPath takes a handle that is released out of the counts of its export.
func (h *Handle) endPath() {
	e, g := h.export, h.export.gateway
	if !h.multipath {
		e.singlePath.Add(-1)
		return
	}
	e.multipath.Add(-1)
	g.mu.Lock()
	rest := g.heartbeat.end()
	g.mu.Unlock()
	rest()
}

// sendHeartbeats renews the exports that have multipath clients, and asks for the followers, until ctx ends.
func (g *Gateway) sendHeartbeats(ctx context.Context) {
	for range await.NowAndTicks(ctx, backend.MultipathHeartbeat) {
		some := g.heartbeat.following()
		for _, e := range g.openExports() {
			if e.multipath.Load() > 0 {
				some = append(some, e)
			}
		}
		_ = g.renew(ctx, some) // status shows an MDS that does not answer
	}
}

// Updated returns a channel that is closed at the next news of the volume from the metadata, such as its growth or
// its takeover.
func (h *Handle) Updated() <-chan struct{} {
	for next := &h.export.updated; ; next.CompareAndSwap(nil, new(make(chan struct{}))) {
		if c := next.Load(); c != nil {
			return *c
		}
	}
}

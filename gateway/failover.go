package gateway

import (
	"context"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// An export is multipath while all its clients can also reach the volume through other gateways. Its owner then sends a
// heartbeat every backend.MultipathHeartbeat, and a standby may take the volume soon after they stop. Any other client,
// such as a block device, needs this very gateway to come back, so with such a client the export keeps its full lease
// time.

// FailOver moves the lease of a volume here if its owner has failed (see backend.Presence), and otherwise returns
// ErrBusy. The caller must then open the volume, which fences the former owner.
func (g *Gateway) FailOver(ctx context.Context, name string) error {
	v, err := g.meta.Volume(ctx, name)
	if err == nil {
		_, _, err = g.lease(ctx, v, backend.OpenFailover, attach.Purpose{})
	}
	return err
}

// hasFailover says whether the MDS of the backend watches owners.
func (g *Gateway) hasFailover() bool { return g.traits.Replicas != nil && !g.traits.OtherWriters }

// anyAttached says whether an attachment of the export has a property.
func (e *export) anyAttached(has func(*attachment) bool) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.ContainsFunc(e.attached, has)
}

func (e *export) hasMultipath() bool {
	return e.anyAttached(func(a *attachment) bool { return a.Multipath })
}

func (e *export) isMultipath() bool {
	return e.hasMultipath() && !e.anyAttached(func(a *attachment) bool { return !a.Multipath }) && !e.kept.Load()
}

// sendHeartbeats renews the exports that have multipath clients, and gets updates for the followers, until ctx ends.
func (g *Gateway) sendHeartbeats(ctx context.Context) {
	for range waits.NowAndTicks(ctx, backend.MultipathHeartbeat) {
		some := g.heartbeat.following()
		for _, e := range g.openExports() {
			if e.hasMultipath() {
				some = append(some, e)
			}
		}
		_ = g.renew(ctx, some) // status shows an MDS that does not answer
	}
}

// Updated returns a channel that is closed at the next update of the volume from the metadata, such as a resize or a
// takeover.
func (h *Handle) Updated() <-chan struct{} {
	for next := &h.export.updated; ; next.CompareAndSwap(nil, new(make(chan struct{}))) {
		if c := next.Load(); c != nil {
			return *c
		}
	}
}

// notifyUpdated closes the channel of Handle.Updated.
func (e *export) notifyUpdated() {
	if c := e.updated.Swap(nil); c != nil {
		close(*c)
	}
}

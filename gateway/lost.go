package gateway

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"
)

// proofPatience is how long a new client waits until it is known whether the volume is still here.
const proofPatience = 500 * time.Millisecond

// lookAtOwner finds out whether another gateway has taken the volume of an open export over,
// before a new client uses it: no request may have failed since.
func (g *Gateway) lookAtOwner(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, proofPatience)
	defer cancel()
	switch e := g.lookup(name); { // isLost knows the result
	case e == nil:
	case e.standby.Load() == nil:
		_ = e.volume().ProveOwner(ctx)
	default:
		_ = e.checkName(ctx)
	}
}

// checkName returns an error unless the export's name still is that of its volume. In standby, no lease keeps the
// name from going to another one.
func (e *export) checkName(ctx context.Context) error {
	now, err := e.gateway.meta.Volume(ctx, e.name)
	if err == nil && now.ID != e.volume().ID() {
		e.replaced.Store(true)
		return replacedError(e.name)
	}
	return err
}

// IsLost says that all requests of the handle fail, because its volume has gone to another gateway or is gone.
func (h *Handle) IsLost() bool { return h.export.isLost() }

// isLost says that another gateway has taken the volume over, or another volume its name.
func (e *export) isLost() bool {
	return e.replaced.Load() || e.standby.Load() == nil && e.volume().Lost() != nil
}

// whyLost describes an export that is lost for operators, "" for any other.
func (e *export) whyLost() string {
	if !e.isLost() {
		return ""
	}
	if e.gateway.isSnapshot(e.name) {
		return fmt.Sprintf("the snapshot was removed; what its clients ask of it fails: `volume disconnect %s` cuts them off", e.name)
	}
	if e.replaced.Load() {
		return fmt.Sprintf("another volume has its name now; what older clients ask of it fails: `volume disconnect %s` cuts them off", e.name)
	}
	if e.gone.Load() {
		return fmt.Sprintf("the volume was purged, or given up with a restore of the metadata; what its clients ask of it fails: `volume disconnect %s` cuts them off", e.name)
	}
	who := "another gateway"
	if owner, _ := e.takenBy.Load().(string); owner != "" {
		who = fmt.Sprintf("gateway %q", owner)
	}
	return fmt.Sprintf("%s has taken the volume over, and serves it; what older clients here ask of it fails: `volume disconnect %s` cuts them off", who, e.name)
}

// setAside makes the name of a lost export free for a new one. The clients of the lost one may
// stay, and new clients must not join them. The caller has g.mu.
func (g *Gateway) setAside(e *export) {
	delete(g.exports, e.name)
	g.lost[e] = struct{}{}
}

// allExports returns the exports that are open, and the lost ones that were set aside.
func (g *Gateway) allExports() []*export {
	open := g.openExports()
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.AppendSeq(open, maps.Keys(g.lost))
}

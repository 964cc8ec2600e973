package gateway

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// ChangeMark returns an epoch and a count of changes, which both stay the same as long as nobody changes the volume.
// The caller must keep the volume open here between its calls. It returns ErrBusy while a writer is attached, or
// another gateway owns the volume.
func (g *Gateway) ChangeMark(ctx context.Context, name string) (_ backend.Epoch, changes uint64, _ error) {
	v, err := g.Volume(ctx, name)
	if err != nil {
		return 0, 0, err
	}
	e := g.lookup(v.Name)
	if e == nil || e.id != v.ID {
		return 0, 0, fmt.Errorf("%w: volume %q is not open here", backend.ErrInvalid, v.Name)
	}
	e.mu.Lock()
	writers := len(e.writersLocked())
	e.mu.Unlock()
	// Front ends publish their counts in batches, so the count is complete only once all writers have left.
	if writers > 0 || g.isOther(v.Owner) {
		return 0, 0, fmt.Errorf("%w: a client that may write has volume %q: see `volume clients`", backend.ErrBusy, v.Name)
	}
	for _, op := range []backend.OpKind{backend.OpWrite, backend.OpZero, backend.OpTrim} {
		changes += e.stats.requests[op].Load()
	}
	return v.Epoch, changes, nil
}

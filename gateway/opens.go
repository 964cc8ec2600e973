package gateway

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// The functions of this file are how other programs open a volume. Each makes an attachment with a different policy.

func (g *Gateway) openAs(ctx context.Context, name string, p attach.Policy) (*Handle, error) {
	return g.Attach(ctx, attach.Request{Volume: name, Policy: p, Kind: attach.Library})
}

// Open returns a handle for the export, and opens the volume if it is the first. It is meant for disks: a write through
// another gateway does not take the volume over. The caller must Release the handle. Open fails with ErrNotFound,
// ErrBusy or ErrClosed.
func (g *Gateway) Open(ctx context.Context, name string) (*Handle, error) {
	return g.openAs(ctx, name, attach.Disk)
}

// OpenToRead is Open for clients that may only read; the caller refuses their changes. On a cluster it
// takes no lease, so it neither fences a writer nor keeps one out. A read sees all acknowledged changes.
func (g *Gateway) OpenToRead(ctx context.Context, name string) (*Handle, error) {
	return g.openAs(ctx, name, attach.Reader)
}

// OpenAlone is Open for work that no client may disturb. Until the handle is released, other opens at this
// gateway fail with refusal. ErrBusy if the volume is open.
func (g *Gateway) OpenAlone(ctx context.Context, name string, refusal error) (*Handle, error) {
	return g.Attach(ctx, attach.Request{Volume: name, Policy: attach.Work, Kind: attach.Task, Refusal: refusal})
}

// CheckMigratable returns backend.ErrNotSupported if a write through another gateway cannot take a volume over, which
// live migration needs.
func (g *Gateway) CheckMigratable() error {
	if g.traits.OtherWriters {
		return fmt.Errorf("%w: a volume on CurveBS cannot be taken over from a gateway that has it open", backend.ErrNotSupported)
	}
	return nil
}

// openToInspect attaches a reader on behalf of the operator, who must be able to look at a restored volume.
func (g *Gateway) openToInspect(ctx context.Context, name string) (*Handle, error) {
	return g.Attach(ctx, attach.Request{Volume: name, Policy: attach.Policy{Claim: attach.IfRestored}, Kind: attach.Task})
}

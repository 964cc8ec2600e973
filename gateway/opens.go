package gateway

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// These are the ways in which other programs open a volume. Each is an attachment with another policy.

func (g *Gateway) openAs(ctx context.Context, name string, p attach.Policy) (*Handle, error) {
	return g.Attach(ctx, attach.Request{Volume: name, Policy: p, Kind: attach.Library})
}

// Open returns a handle of the export, and opens the volume for the first one. It is for
// disks: a write through another gateway does not take the volume over. Every success needs
// one Release. ErrNotFound, ErrBusy, ErrClosed.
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

// CheckMigratable returns backend.ErrNotSupported if a volume cannot follow the writes of its disks.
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

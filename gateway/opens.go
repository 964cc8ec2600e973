package gateway

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/attach"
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

// OpenOrStandBy is Open for clients that can use a volume while another gateway has it, such as the
// target of a live migration: they read, and their first write takes the volume over.
func (g *Gateway) OpenOrStandBy(ctx context.Context, name string) (*Handle, error) {
	return g.openAs(ctx, name, attach.Roaming)
}

// OpenToRead is Open for clients that may only read; the caller refuses their changes. On a cluster it
// takes no lease, so it neither fences a writer nor keeps one out. A read sees all acknowledged changes.
func (g *Gateway) OpenToRead(ctx context.Context, name string) (*Handle, error) {
	return g.openAs(ctx, name, attach.Reader)
}

// OpenOnWrite opens a disk whose client may have come only to look at it. On a backend with
// backend.Lacks.OtherWriters, where an open can fence a writer that is not known yet, the volume is opened at the
// first write. Elsewhere it is opened at once. ErrBusy while another owner has it.
func (g *Gateway) OpenOnWrite(ctx context.Context, name string) (*Handle, error) {
	return g.openAs(ctx, name, attach.LocalUnit)
}

// OpenMultipath is Open for a unit of a target that other gateways serve too.
func (g *Gateway) OpenMultipath(ctx context.Context, name string) (*Handle, error) {
	return g.openAs(ctx, name, attach.SharedUnit)
}

// OpenAlone is Open for work that no client may disturb. Until the handle is released, other opens at this
// gateway fail with refusal. ErrBusy if the volume is open.
func (g *Gateway) OpenAlone(ctx context.Context, name string, refusal error) (*Handle, error) {
	return g.Attach(ctx, attach.Request{Volume: name, Policy: attach.Work, Kind: attach.Task, Refusal: refusal})
}

// OpenMigratable is Open for a disk whose volume a write through another gateway may take over.
func (g *Gateway) OpenMigratable(ctx context.Context, name string) (*Handle, error) {
	return g.openAs(ctx, name, attach.Policy{Migrates: true, Caches: true})
}

// StandByMigratable is OpenMigratable for a disk that can wait in standby while another gateway has its volume. It
// calls record at once if the volume is here, and otherwise before the first write is served. If record fails, so does
// the open or that write. After backend.ErrUnreachable, the write waits and record is called again.
func (g *Gateway) StandByMigratable(ctx context.Context, name string, record func(context.Context) error) (*Handle, error) {
	var recorded atomic.Bool
	return g.Attach(ctx, attach.Request{
		Volume: name, Policy: attach.Policy{Claim: attach.ByWriting, Migrates: true, Caches: true}, Kind: attach.Library,
		Remember: func(ctx context.Context, _ attach.Stamp) (err error) {
			if !recorded.Load() {
				err = record(ctx)
				recorded.Store(err == nil)
			}
			return err
		},
	})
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

package gateway

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/volume"
)

// ErrReadOnly: a change to a read-only export.
var ErrReadOnly = fmt.Errorf("export is %w", backend.ErrReadOnly)

// Limits of one client.
const (
	ClientMaxRequests = 512
	ClientMaxBytes    = 8 << 20
)

// Handle is a client's access to an export. Methods may be called concurrently.
type Handle struct {
	attachment *attachment
	export     *export        // of the attachment
	limits     *volume.Limits // of the client; the export has its own
	// counts are the export's, or those of its client.
	counts *opCounters
	client *client // nil until Introduce
	// clients is how many status counts for the handle; 0 once it is released.
	clients atomic.Int64
}

func newHandle(a *attachment) *Handle {
	e := a.export
	h := &Handle{attachment: a, export: e, counts: &e.stats.opCounters, limits: ClientLimits()}
	h.clients.Store(1)
	e.stats.connections.Add(1)
	return h
}

// ClientLimits returns the limits of one client, for TryBufferFor.
func ClientLimits() *volume.Limits {
	return volume.NewLimits(nil, ClientMaxRequests, ClientMaxBytes)
}

// SetClients says for how many clients the front end uses this handle. Status counts a
// handle without clients as one.
func (h *Handle) SetClients(n int) {
	count := int64(max(n, 1))
	for old := h.clients.Load(); old > 0; old = h.clients.Load() {
		if h.clients.CompareAndSwap(old, count) {
			h.export.stats.connections.Add(count - old)
			return
		}
	}
}

// Release gives the handle back, once, after its last request is complete. The last
// handle of an export flushes and closes it. Buffers may come back later.
func (h *Handle) Release() {
	h.export.stats.connections.Add(-h.clients.Swap(0))
	h.attachment.release()
	if h.client != nil { // who disconnects it finds the volume free then
		h.export.gateway.clients.remove(h.client)
	}
}

// Attachment returns the attachment behind the handle. It is for the front ends of this module.
func (h *Handle) Attachment() attach.Attachment { return h.attachment }

// Info describes the export as it is now; the size may have grown.
func (h *Handle) Info() Info { return h.export.info() }

// Queued is how many requests of all clients of the export are not answered, and how long the
// oldest has waited.
func (h *Handle) Queued() (requests int, oldest time.Duration) { return h.export.volume().Queued() }

// Identity identifies the volume for ever, whatever its name. No volume of any cluster has the
// same.
func (h *Handle) Identity(ctx context.Context) (string, error) {
	cluster, err := h.export.gateway.meta.ClusterID(ctx)
	return IdentityOf(cluster, h.export.volume().ID()), err
}

// IdentityOf is Handle.Identity for a volume that is not open.
func IdentityOf(cluster string, id backend.VolumeID) string {
	return attach.Identity{Cluster: cluster, Volume: id}.String()
}

// Epoch is that of the open behind the export.
func (h *Handle) Epoch() backend.Epoch {
	v, _ := h.attachment.open()
	return v.Epoch()
}

// AwaitClaim is that of volume.Volume.
func (h *Handle) AwaitClaim(ctx context.Context) error {
	return h.ask(ctx, (*volume.Volume).AwaitClaim)
}

// ProveOwner is that of volume.Volume.
func (h *Handle) ProveOwner(ctx context.Context) error {
	return h.ask(ctx, (*volume.Volume).ProveOwner)
}

// ask puts a question to the open that the client uses, unless the client has lost that.
func (h *Handle) ask(ctx context.Context, question func(*volume.Volume, context.Context) error) error {
	v, err := h.attachment.open()
	if err == nil {
		err = question(v, ctx)
	}
	return h.attachment.finalOr(err)
}

// Buffer lends memory for a payload of n bytes, at most MaxBuffer, as soon as the limits allow
// it. A request without payload needs a buffer of 0 bytes.
func (h *Handle) Buffer(ctx context.Context, n int64) (*Buffer, error) {
	return h.BufferFor(ctx, h.limits, n)
}

// BufferFor is Buffer for one of several clients that share the handle. Each has ClientLimits of its own.
func (h *Handle) BufferFor(ctx context.Context, client *volume.Limits, n int64) (*Buffer, error) {
	return (&Memory{h.export.gateway, h.export.limits}).BufferFor(ctx, client, n)
}

// TryBuffer returns nil where Buffer would wait.
func (h *Handle) TryBuffer(n int64) *Buffer { return h.TryBufferFor(h.limits, n) }

// TryBufferFor is TryBuffer for one of several clients that share the handle. Each has
// ClientLimits of its own.
func (h *Handle) TryBufferFor(client *volume.Limits, n int64) *Buffer {
	return (&Memory{h.export.gateway, h.export.limits}).TryBufferFor(client, n)
}

// PrepareRead replaces b.Data by memory that a chunkserver on this machine can fill, if one has a replica of all n bytes
// at off. The caller must use b only to read from that range, because such a chunkserver can see and change it.
func (h *Handle) PrepareRead(b *Buffer, off, n int64) {
	if b.pool.lender != nil && n >= volume.MinShared && !b.shared && h.export.volume().IsNear(off, n) {
		b.pool.share(b)
	}
}

// Try is that of volume.Volume, behind the export's own rules.
func (h *Handle) Try(r *volume.Request) bool {
	if r.Op.Changes() && h.export.readOnly {
		r.Err = h.attachment.finalOr(ErrReadOnly)
		return true
	}
	return h.attachment.try(r)
}

// Submit is that of volume.Volume, behind the export's own rules.
func (h *Handle) Submit(r *volume.Request) {
	if r.Op.Changes() && h.export.readOnly {
		r.Err = h.attachment.finalOr(ErrReadOnly)
		r.Done.RequestDone(r)
		return
	}
	if h.client != nil {
		r.Wanted = h.client.wanted
	}
	h.attachment.submit(r)
}

// Check is that of volume.Volume, behind the export's own rules.
func (h *Handle) Check(r *volume.Request) error {
	if r.Op.Changes() && h.export.readOnly {
		return h.attachment.finalOr(ErrReadOnly)
	}
	e := h.export
	if err := e.volume().Check(r); !mayHaveGrown(e.volume(), err) {
		return err
	}
	return cmp.Or(e.refresh(e.life), e.volume().Check(r))
}

// Extents is that of volume.Volume.
func (h *Handle) Extents(ctx context.Context, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	return h.attachment.extents(ctx, func(v *volume.Volume) ([]backend.Extent, error) {
		return v.Extents(ctx, off, length, maxExtents, dst)
	})
}

// Count adds t to the export's counters and clears it.
func (h *Handle) Count(t *Tally) {
	stats := h.counts
	for op := range t.requests {
		if t.requests[op] == 0 {
			continue
		}
		stats.requests[op].Add(t.requests[op])
		stats.bytes[op].Add(t.bytes[op])
	}
	if t.failures != nil {
		if h.IsLost() {
			h.attachment.missed.Store(true)
		}
		h.export.failed(t.failures)
	}
	*t = Tally{}
}

// ObserveCommand counts the latency of a client's command, from its arrival to its reply, without the time that it
// has waited for the volume's QoS limits. last is its last request, or nil if none was submitted.
func (h *Handle) ObserveCommand(op backend.OpKind, began, ended time.Time, last *volume.Request) {
	held := h.export.volume().Held(began, ended, last)
	if held > 0 {
		h.export.stats.latencies.held.Add(held.Microseconds())
	}
	h.Observe(op, ended.Sub(began)-held)
}

// Observe counts the latency of one request as it is given. ObserveCommand leaves out the wait for QoS limits.
func (h *Handle) Observe(op backend.OpKind, latency time.Duration) {
	h.export.gateway.stats.latency[op].Observe(latency.Seconds())
	h.export.stats.latencies.observe(latency)
}

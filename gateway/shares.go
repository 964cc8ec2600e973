package gateway

import (
	"context"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// shares wakes clients that wait for their share of the buffers to grow.
type shares struct{ changed waits.Broadcast }

// wait blocks until grown returns true. It calls grown again whenever a buffer is released.
func (s *shares) wait(ctx context.Context, grown func() bool) error {
	if grown() || s.changed.Until(ctx, grown) == nil {
		return nil
	}
	return context.Cause(ctx)
}

// released is called after a buffer came back.
func (s *shares) released() { s.changed.Wake() }

// Memory lends the buffers of one volume to its clients.
type Memory struct {
	gateway *Gateway
	limits  *volume.Limits
}

// RelayMemory returns the Memory for a volume whose commands are forwarded to another gateway. All such volumes
// together get half of the gateway's memory, so that two gateways which forward to each other both have some left to
// execute commands.
func (g *Gateway) RelayMemory() *Memory {
	return &Memory{g, volume.NewLimits(g.relayed, max(1, g.opts.MaxRequests/4), g.opts.MaxBytes*7/16)}
}

// BufferFor is like Handle.BufferFor.
func (m *Memory) BufferFor(ctx context.Context, client *volume.Limits, n int64) (*Buffer, error) {
	if err := m.gateway.shares.wait(ctx, func() bool { return m.hasShare(client, n) }); err != nil {
		return nil, err
	}
	return m.gateway.buffers.get(ctx, client, m.limits, n)
}

// TryBufferFor is like Handle.TryBufferFor.
func (m *Memory) TryBufferFor(client *volume.Limits, n int64) *Buffer {
	if !m.hasShare(client, n) {
		return nil
	}
	return m.gateway.buffers.tryGet(client, m.limits, n)
}

// hasShare reports whether a client may take a buffer of n bytes. Hung clients do not return their buffers, and must
// not use up the export's memory. So each client may hold only a quarter of what is left, and a new client gets some
// however many hang. A client without buffers may always take one.
func (m *Memory) hasShare(client *volume.Limits, n int64) bool {
	requests, bytes := client.InFlight()
	freeRequests, freeBytes := m.limits.Free()
	return (requests == 0 || requests < freeRequests/4) && (bytes == 0 || bytes+n <= freeBytes/4)
}

package gateway

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// Read reads len(data) bytes of the volume. It is for the gateway's own IO; clients use Buffers. If ctx ends first,
// data may still be written to after Read has returned.
func (h *Handle) Read(ctx context.Context, data []byte, off int64) error {
	return h.await(ctx, &volume.Request{Op: backend.OpRead, Off: off, Len: int64(len(data)), Data: data})
}

// Head returns up to n bytes from the start of a volume or a snapshot. It does not take the volume from its owner.
func (g *Gateway) Head(ctx context.Context, name string, n int64) ([]byte, error) {
	h, err := g.openToInspect(ctx, name)
	if err != nil {
		return nil, err
	}
	defer h.Release()
	data := make([]byte, min(n, h.Info().Size))
	if err := h.Read(ctx, data, 0); err != nil {
		return nil, err
	}
	return data, nil
}

// Write is the counterpart of Read. When ctx ends first, the write may still happen.
func (h *Handle) Write(ctx context.Context, data []byte, off int64) error {
	return h.await(ctx, &volume.Request{Op: backend.OpWrite, Off: off, Len: int64(len(data)), Data: data, Wanted: ctx})
}

// Zero is Write for zeros that take no space.
func (h *Handle) Zero(ctx context.Context, off, length int64) error {
	return h.await(ctx, &volume.Request{Op: backend.OpZero, Off: off, Len: length, Wanted: ctx})
}

// Flush makes durable what was written.
func (h *Handle) Flush(ctx context.Context) error {
	return h.await(ctx, &volume.Request{Op: backend.OpFlush})
}

func (h *Handle) await(ctx context.Context, request *volume.Request) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	// The request may outlast ctx and h.
	h.export.retain()
	done := make(waits.Done[volume.Request], 1)
	request.Done = done
	h.Submit(request)
	select {
	case <-done:
		h.export.release()
		return request.Err
	case <-ctx.Done():
		go func() {
			<-done
			h.export.release() // which may close the volume
		}()
		return ctx.Err()
	}
}

package gateway

import (
	"context"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// shares wakes clients that wait for their share of the buffers to grow.
type shares struct{ changed waits.Broadcast }

// wait returns when grown returns true. It asks again whenever a buffer was released.
func (s *shares) wait(ctx context.Context, grown func() bool) error {
	if grown() || s.changed.Until(ctx, grown) == nil {
		return nil
	}
	return context.Cause(ctx)
}

// released is called after a buffer came back.
func (s *shares) released() { s.changed.Wake() }

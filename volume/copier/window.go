package copier

import (
	"context"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
)

// maxPieces bounds the pieces in a window, however small they are, and also the writes that help them.
const maxPieces = 64

// window bounds the data in flight. A bound on the number of pieces would leave the sink nearly idle where the extents
// are small.
type window struct {
	size    int64
	bytes   *semaphore.Weighted
	helpers *semaphore.Weighted
}

func newWindow(size int64) *window {
	return &window{size: size, bytes: semaphore.NewWeighted(size), helpers: semaphore.NewWeighted(maxPieces)}
}

// enter waits until a piece fits.
func (w *window) enter(ctx context.Context, bytes int64) (leave func(), _ error) {
	bytes = min(max(bytes, (w.size+maxPieces-1)/maxPieces), w.size)
	if w.bytes.Acquire(ctx, bytes) != nil {
		return nil, context.Cause(ctx)
	}
	return func() { w.bytes.Release(bytes) }, nil
}

// help starts a write in the group, and reports whether a helper was free for it.
func (w *window) help(group *errgroup.Group, write func() error) bool {
	if !w.helpers.TryAcquire(1) {
		return false
	}
	group.Go(func() error {
		defer w.helpers.Release(1)
		return write()
	})
	return true
}

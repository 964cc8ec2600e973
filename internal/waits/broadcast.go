package waits

import (
	"context"
	"sync"
)

// Broadcast wakes all that wait for a change. Call Wait before you look at what may change, so
// that you miss no change.
type Broadcast struct {
	mu sync.Mutex
	ch chan struct{}
}

// Wait returns a channel that the next Wake closes.
func (b *Broadcast) Wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch == nil {
		b.ch = make(chan struct{})
	}
	return b.ch
}

// Wake wakes all that wait now.
func (b *Broadcast) Wake() {
	b.mu.Lock()
	if b.ch != nil {
		close(b.ch)
		b.ch = nil
	}
	b.mu.Unlock()
}

// Until asks holds at once and after each Wake, until it returns true. It returns the error of ctx if that ends first.
func (b *Broadcast) Until(ctx context.Context, holds func() bool) error {
	for changed := b.Wait(); !holds(); changed = b.Wait() {
		if _, ok := next(ctx, changed); !ok {
			return ctx.Err()
		}
	}
	return nil
}

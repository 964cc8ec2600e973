package waits

// This file has the waits that end with a context.

import (
	"context"
	"iter"
	"time"
)

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Ticks yields after every period, until ctx ends. A slow loop misses ticks, as with a time.Ticker.
func Ticks(ctx context.Context, period time.Duration) iter.Seq[struct{}] {
	return ticks(ctx, period, false)
}

// NowAndTicks is like Ticks, but first yields at once.
func NowAndTicks(ctx context.Context, period time.Duration) iter.Seq[struct{}] {
	return ticks(ctx, period, true)
}

func ticks(ctx context.Context, period time.Duration, now bool) iter.Seq[struct{}] {
	return func(yield func(struct{}) bool) {
		ticker := time.NewTicker(period)
		defer ticker.Stop()
		for due := now; !due || yield(struct{}{}); due = true {
			select {
			case <-ticker.C:
			case <-ctx.Done():
				return
			}
		}
	}
}

// Wake wakes the receiver of a channel of capacity 1, unless a wake-up is pending already. It never blocks.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

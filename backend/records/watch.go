package records

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
)

// lister is what a Watcher needs of backend.RecordStore.
type lister interface {
	RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error)
}

// Watcher follows the records below a prefix. Its methods may be called concurrently.
type Watcher struct {
	store  lister
	prefix string
	apply  func([]backend.Record)
	health func(error)

	// turn is the lock on refreshing, so that an older listing never replaces a newer one.
	turn    chan struct{}
	mark    uint64 // guarded by turn: the mark of the last listing that was applied
	failing bool   // guarded by turn: the last listing failed

	stop    context.CancelFunc
	polling sync.WaitGroup
}

// Watch refreshes at once, and then after each interval, until Close. apply gets all records below the prefix
// whenever they may have changed. health gets the error when listings begin to fail, and nil when they work again.
// The two are called one at a time.
func Watch(s lister, prefix string, interval time.Duration, apply func([]backend.Record), health func(error)) *Watcher {
	ctx, stop := context.WithCancel(context.Background())
	w := &Watcher{store: s, prefix: prefix, apply: apply, health: health, turn: make(chan struct{}, 1), stop: stop}
	w.polling.Go(func() {
		for ctx.Err() == nil {
			_ = w.Refresh(ctx) // health has the error
			await.Sleep(ctx, interval)
		}
	})
	return w
}

// Close ends the polling. Refresh still works.
func (w *Watcher) Close() {
	w.stop()
	w.polling.Wait()
}

// Refresh returns when every change that was made before the call is applied.
func (w *Watcher) Refresh(ctx context.Context) error {
	select {
	case w.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-w.turn }()
	all, mark, err := w.store.RecordChanges(ctx, w.prefix, w.mark)
	if err == nil && mark != w.mark && w.mark != 0 {
		// List all records, because the changes do not include deletions.
		all, mark, err = w.store.RecordChanges(ctx, w.prefix, 0)
	}
	if failing := err != nil; failing != w.failing && !errors.Is(err, context.Canceled) {
		w.failing = failing
		w.health(err)
	}
	if err == nil && (mark != w.mark || mark == 0) {
		w.mark = mark
		w.apply(all)
	}
	return err
}

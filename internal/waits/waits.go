// Package waits has the ways in which a goroutine waits: sleeps, ticks, polls, wake-ups, locks, and calls that may
// hang. With these, no other package needs a timer or an interval of its own for waiting.
package waits

import (
	"cmp"
	"context"
	"iter"
	"math"
	"time"

	"github.com/opencurve/curve-nbd/internal/timing"
)

// Forever is the duration of a Nap that only a wake-up or its context ends.
const Forever = time.Duration(math.MaxInt64)

// Nap waits for d, or until it receives from wake. It returns false if ctx ends first.
func Nap(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	var due <-chan time.Time
	if d != Forever {
		due = time.After(d)
	}
	select {
	case <-due:
	case <-wake:
	case <-ctx.Done():
		return false
	}
	return true
}

// Each is the loop of a worker: it yields what it receives, until ctx ends.
func Each[T any](ctx context.Context, from <-chan T) iter.Seq[T] {
	return func(yield func(T) bool) {
		for v, ok := next(ctx, from); ok && yield(v); v, ok = next(ctx, from) {
		}
	}
}

func next[T any](ctx context.Context, from <-chan T) (v T, ok bool) {
	select {
	case v = <-from:
		return v, true
	case <-ctx.Done():
		return v, false
	}
}

var pollPause = timing.Backoff{First: time.Millisecond, Last: 20 * time.Millisecond}

// Polls is for a change on this machine that nobody announces, such as the start of another process. It yields at
// once, even if ctx has ended, and then less and less often until it ends.
func Polls(ctx context.Context) iter.Seq[int] {
	return func(yield func(int) bool) {
		for n := 0; yield(n) && Nap(ctx, pollPause.At(n), nil); n++ {
		}
	}
}

// PollFor polls until holds returns true. It returns the error of ctx if that ends first.
func PollFor(ctx context.Context, holds func() bool) error {
	for range Polls(ctx) {
		if holds() {
			return nil
		}
	}
	return ctx.Err()
}

// Answer starts work that cannot be cancelled, and returns the result that it passes to done. If ctx ends first, the
// work goes on, and Answer returns late, or the error of ctx if that is nil.
func Answer(ctx context.Context, late error, start func(done func(error))) error {
	result := make(chan error, 1)
	start(func(err error) { result <- err })
	if err, ok := next(ctx, result); ok {
		return err
	}
	return cmp.Or(late, ctx.Err())
}

// Call is Answer for a function that blocks.
func Call(ctx context.Context, late error, call func() error) error {
	return Answer(ctx, late, func(done func(error)) { go func() { done(call()) }() })
}

// Linger returns the context for a step that should not be left half done. It keeps the deadline of ctx, but is
// cancelled only d after ctx is.
func Linger(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	late, cancel := withDeadlineOf(ctx, context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		Nap(late, d, nil)
		cancel()
	})
	return late, func() {
		stop()
		cancel()
	}
}

func withDeadlineOf(model, parent context.Context) (context.Context, context.CancelFunc) {
	if deadline, has := model.Deadline(); has {
		return context.WithDeadline(parent, deadline)
	}
	return context.WithCancel(parent)
}

// IsClosed says whether a channel, on which nothing is ever sent, is closed.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Done receives operations, requests or SCSI commands that are complete. It needs room for all, as completion must not block.
type Done[T any] chan *T

// OpDone, RequestDone and CommandDone implement the Completer of packages backend, volume and scsi.
func (d Done[T]) OpDone(op *T)     { d <- op }
func (d Done[T]) RequestDone(r *T) { d <- r }
func (d Done[T]) CommandDone(c *T) { d <- c }

package attach

import (
	"context"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// pauses is the back-off between two attempts of Retry.
var pauses = timing.Backoff{First: 20 * time.Millisecond, Last: 400 * time.Millisecond}

// Retry calls try until it succeeds, again returns false for its error, or ctx ends, and returns the last error of try.
// A signal on wake, which may be nil, ends a pause early. Every attachment waits for its volume in this loop.
func Retry(ctx context.Context, wake <-chan struct{}, try func() error, again func(error) bool) error {
	for n := 0; ; n++ {
		err := try()
		if err == nil || ctx.Err() != nil || !again(err) || !waits.Nap(ctx, pauses.At(n), wake) {
			return err
		}
	}
}

// Always makes Retry go on after every error.
func Always(error) bool { return true }

// Unanswered reports whether err means that a call got no answer, so that it may or may not have taken effect.
func Unanswered(err error) bool {
	return errors.Is(err, backend.ErrUnreachable) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

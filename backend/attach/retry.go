package attach

import (
	"context"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// pauses lie between two attempts.
var pauses = timing.Backoff{First: 20 * time.Millisecond, Last: 400 * time.Millisecond}

// Retry is the loop in which every attachment waits for its volume. It repeats try while that fails and again agrees,
// until ctx ends, and returns the last error of try. A signal on wake, which may be nil, ends a pause early.
func Retry(ctx context.Context, wake <-chan struct{}, try func() error, again func(error) bool) error {
	for n := 0; ; n++ {
		err := try()
		if err == nil || ctx.Err() != nil || !again(err) || !waits.Nap(ctx, pauses.At(n), wake) {
			return err
		}
	}
}

// Always has Retry go on after every error.
func Always(error) bool { return true }

// Unanswered says that an error is no answer, so that the call may or may not have had its effect.
func Unanswered(err error) bool {
	return errors.Is(err, backend.ErrUnreachable) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

package objects

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestNothingOvertakesACallThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, thaw := directory(t.TempDir()), make(chan int)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, hung := interrupt(ctx, dir, func() (int, error) { return <-thaw, nil })
		during := interruptible{dir}.Put(t.Context(), "a", nil)
		close(thaw)
		after := interruptible{dir}.Put(t.Context(), "a", nil)
		if !errors.Is(hung, context.DeadlineExceeded) || !errors.Is(during, backend.ErrUnreachable) || after != nil {
			t.Errorf("%v; %v; %v", hung, during, after)
		}
	})
}

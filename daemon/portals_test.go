package daemon

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// stuckServer has initiators that never leave.
type stuckServer struct {
	targetServer
	asked time.Time
}

func (s *stuckServer) Drain(ctx context.Context) error {
	s.asked = time.Now()
	<-ctx.Done()
	return ctx.Err()
}

func TestStuckInitiatorsOfOneProtocolDoNotDelayTheOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), DefaultDrainTimeout)
		defer cancel()
		var a, b stuckServer
		began := time.Now()
		if err := (targetServers{&a, &b}).drain(ctx); !errors.Is(err, context.DeadlineExceeded) || !a.asked.Equal(began) || !b.asked.Equal(began) {
			t.Errorf("the drains began after %v and %v, and gave %v", a.asked.Sub(began), b.asked.Sub(began), err)
		}
	})
}

package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// drainAtOnce bounds the transfers at the same time, because each stalls its copyset for a
	// moment.
	drainAtOnce = 4
	// drainAttempts is how often the transfer of one copyset is tried.
	// If the other servers stop too, there may be no new leader. Then it is enough that
	// this server does not lead any more.
	drainAttempts = 3
)

// Drain transfers all leaderships and shortens the log, then closes the server. When ctx ends, it closes at once,
// and the error says how many leaderships were left.
func (s *Server) Drain(ctx context.Context) error {
	s.mu.Lock()
	serves := s.grpc != nil && !s.closed
	s.mu.Unlock()
	if !serves {
		return s.Close()
	}
	s.draining.Store(true)
	s.health.SetServingStatus("", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	var reported errgroup.Group
	reported.Go(func() error { s.reporter.reportDraining(ctx); return nil })
	err := s.steering.transferAll(ctx)
	reported.Wait()
	s.snaps.compactAll(ctx)
	return errors.Join(err, s.Close())
}

// transferAll transfers leaderships until this server leads nothing: it may get one while it transfers another. It
// skips a copyset whose leadership comes back too often. Otherwise servers that stop together would pass its leadership
// around for ever.
func (s *steering) transferAll(ctx context.Context) error {
	var last error
	attempts := make(map[backend.CopysetID]int)
	for round := 0; ; round++ {
		led := slices.DeleteFunc(s.leaders.ledBy(s.id()), func(id backend.CopysetID) bool {
			return s.alone(id) || attempts[id] == drainAttempts
		})
		if len(led) == 0 {
			if last != nil {
				s.log.Warn("stopping, though not every leadership could be transferred", "err", last)
			}
			return nil
		}
		if round > 0 {
			waits.Sleep(ctx, s.times.RoundTrip) // the new leaders become known
		}
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("drain: %d copysets are still led here: %w; last: %w", len(led), err, last)
		}
		var work errgroup.Group
		work.SetLimit(drainAtOnce)
		for _, id := range led {
			attempts[id]++
			work.Go(func() error { return s.transfer(ctx, id) })
		}
		last = work.Wait()
	}
}

func (s *steering) transfer(ctx context.Context, id backend.CopysetID) error {
	r := s.replicas.get(id)
	if r == nil {
		s.leaders.forget(id)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.times.Step)
	defer cancel()
	return r.TransferLeadership(ctx, 0)
}

// alone says whether a copyset has no other voter.
func (s *steering) alone(id backend.CopysetID) bool {
	r := s.replicas.get(id)
	return r != nil && len(r.Status().Voters) < 2
}

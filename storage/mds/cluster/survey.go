package cluster

import (
	"context"
	"errors"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// Survey asks all chunkservers for their reports. A new leader does not know which servers are down or full, and a
// badly placed chunk stays where it is. The answers also show whether the metadata are current. Survey returns when all
// servers have answered, or after a short timeout.
func (c *Cluster) Survey(ctx context.Context) {
	defer close(c.surveyed)
	answers := c.askServers(ctx)
	for _, r := range answers {
		c.keepSurveyAnswer(c.stored.Load(), &r)
	}
	c.checkAnswers(ctx, answers)
}

func (c *Cluster) checkAnswers(ctx context.Context, answers map[backend.ServerID]backend.Report) {
	for server, r := range answers {
		err := c.checkAge(ctx, server, evidenceIn(&r))
		if errors.Is(err, backend.ErrClosed) || isCancelled(err) {
			return
		}
		if err != nil {
			c.log.Error("compare the metadata with what the chunkservers know", "err", err)
		}
	}
}

// askServers asks all chunkservers at once, and returns the answers that arrive in time.
func (c *Cluster) askServers(ctx context.Context) map[backend.ServerID]backend.Report {
	if c.opts.Survey == nil {
		return nil
	}
	// Placement waits meanwhile: chunks never leave their copyset, and it is not known yet which servers are full or down.
	ctx, cancel := context.WithTimeout(ctx, timing.Scale(c.opts.TimeScale).Copyset().Ask)
	defer cancel()
	var asking sync.WaitGroup
	var mu sync.Mutex // guards answers
	answers := map[backend.ServerID]backend.Report{}
	for _, s := range c.stored.Load().servers {
		asking.Go(func() {
			if r, err := c.opts.Survey(ctx, s.ID); err == nil && r.Server == s.ID && r.UUID == s.UUID && checkReport(&r) == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[s.ID] = r
			}
		})
	}
	asking.Wait()
	return answers
}

// AwaitSurvey waits for the end of a Survey that Options.Survey announces.
func (c *Cluster) AwaitSurvey(ctx context.Context) error {
	if c == nil || c.opts.Survey == nil {
		return nil
	}
	select {
	case <-c.surveyed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keepSurveyAnswer stores a server's answer to a survey, unless the server has sent a heartbeat meanwhile. The answer does not
// count as a heartbeat, because the server gets no instructions. Damage in it is ignored, so a survey never causes a
// wipe.
func (c *Cluster) keepSurveyAnswer(known *topology, r *backend.Report) {
	for i := range r.Replicas {
		if s := &r.Replicas[i]; s.State == backend.ReplicaDamaged {
			s.State = backend.ReplicaCatchingUp
		}
	}
	c.keep(known, r, false)
}

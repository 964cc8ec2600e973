package daemon

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/clock"
	"github.com/opencurve/curve-nbd/pki"
)

// followMDS feeds the times of all MDS into the clock of this MDS, until ctx ends.
func followMDS(ctx context.Context, c *clock.Clock, addresses []string, links *pki.Links) {
	meta, err := remote.DialMeta(addresses, remote.MetaOptions{Dialer: links.Dial(pki.MDS)})
	if err != nil {
		return // only without a valid address; the system's clock counts then
	}
	defer meta.Close()
	c.Follow(ctx, meta.MDS)
}

// startClock feeds the times of the MDS into the gateway's clock. Schedules start only after Learn has returned, so
// that a machine that boots with a wrong clock does not run them early.
func (p *gatewayParts) startClock(s *server) {
	var ask func(context.Context) ([]backend.MDSInfo, error)
	if p.store.Cluster != nil {
		ask = p.store.Cluster.MDS
	}
	p.tasks.clockSet = make(chan struct{})
	s.keepRunning("clock", func(ctx context.Context) {
		s.clock.Learn(ctx, ask)
		close(p.tasks.clockSet)
		s.clock.Follow(ctx, ask)
	})
}

func (p *gatewayParts) clockTroubles() []backend.Trouble {
	if skew := p.clock.Skew(); skew != 0 {
		return []backend.Trouble{backend.TroubleOf(health.ClockProblem(pki.HostName(), "", skew), time.Time{})}
	}
	return nil
}

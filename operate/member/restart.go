package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// steadyFor is how long a cluster must stay healthy to count as recovered. The MDS needs some heartbeats to learn how
// far a restarted server has caught up.
const steadyFor = 6 * time.Second

// Restart plans to restart the MDS and the chunkservers of this machine, while the cluster can spare them.
func (m Machine) Restart(ctx context.Context) (*Plan, error) {
	return m.plan(func(p *planner) error {
		for _, s := range slices.Concat(p.mds, p.chunkservers) {
			if err := p.CheckSettings(s.command(), p.path(s.file())); err != nil {
				return err
			}
		}
		if err := p.connectAsMember(ctx); err != nil {
			return err
		}
		if obstacle := p.cluster.obstacle(ctx); obstacle != "" {
			return fmt.Errorf("%w: a restart could cost the quorum, because of %s: wait until `curve-nbd cluster status` reports a healthy cluster, or use systemctl restart", backend.ErrBusy, obstacle)
		}
		for _, s := range slices.Concat(p.mds, p.chunkservers) {
			p.add(func(ctx context.Context) error {
				if err := p.Services.Start(ctx, s.unit()); err != nil {
					return err
				}
				return p.awaitHealth(ctx)
			}, nil, "restart %s, and wait until the cluster is healthy", s)
		}
		return nil
	})
}

// obstacle says why the cluster cannot spare a server now, "" if it can.
func (c *cluster) obstacle(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	status := topology.Look(ctx, c.Meta, c.links.Dial(pki.Chunkserver), topology.At(c.mdsAddresses()), nil)
	if status.Err != nil {
		return status.Err.Error()
	}
	return firstObstacle(status.Problems)
}

// firstObstacle describes the first problem that forbids a restart, muted or not. An MDS whose backups fail or
// whose store key is missing still votes, and the restart may be its cure. Locks of backups have no bearing on it.
func firstObstacle(all []problem.Problem) string {
	if i := slices.IndexFunc(all, func(p problem.Problem) bool {
		return p.Kind != problem.MetadataBackupFailing && p.Kind != problem.StoreKeyMissing && p.Kind != problem.VolumeKeyMissing && p.Kind != problem.BackupUnlocked
	}); i >= 0 {
		return string(all[i].Kind) + ": " + all[i].String()
	}
	return ""
}

func (p *planner) awaitHealth(ctx context.Context) error {
	since, said := time.Now(), time.Now()
	for range waits.Ticks(ctx, 2*pollEvery) {
		switch obstacle := p.cluster.obstacle(ctx); {
		case obstacle == "" && time.Since(since) >= steadyFor:
			return nil
		case obstacle != "" && time.Since(said) >= answerTimeout:
			p.Say("  still waiting: " + obstacle)
			since, said = time.Now(), time.Now()
		case obstacle != "":
			since = time.Now()
		}
	}
	return ctx.Err()
}

package member

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/doctor"
)

// firstPoolReplicas is the default replica count of a pool that `cluster init` creates.
const firstPoolReplicas = 3

// planPool checks that the pool for new disks exists. The first machine of a cluster creates it.
func (p *planner) planPool(ctx context.Context, pool string, founds bool, replicas int) error {
	if backend.PoolKey(pool) == "" {
		if founds && replicas != firstPoolReplicas && (p.cluster == nil || len(p.cluster.chunkservers) == 0) {
			p.add(func(ctx context.Context) error { return p.cluster.SetReplicas(ctx, pool, replicas, false) }, nil, "set the replica count to %d", replicas)
		}
		return nil
	} else if err := backend.CheckPoolName(pool); err != nil {
		return err
	}
	if p.cluster != nil {
		all, err := p.cluster.ListPools(ctx)
		if err != nil || slices.ContainsFunc(all, func(one backend.PoolInfo) bool { return one.Name == pool }) {
			return err
		}
	}
	if !founds {
		return fmt.Errorf("%w: there is no pool %[2]s: run `curve-nbd pool create %[2]s` on a machine of the cluster first", backend.ErrNotFound, pool)
	}
	p.add(func(ctx context.Context) error {
		return p.cluster.CreatePool(ctx, backend.Pool{Name: pool, Replicas: replicas, Domain: backend.DomainMachine})
	}, nil, "create the pool %s", pool)
	return nil
}

// checkKinds warns of new disks that are of another kind than those of their pool, or than each other.
func (p *planner) checkKinds(disks []string, pool string) {
	if p.Medium == nil {
		return
	}
	has := map[backend.Medium]bool{}
	if p.cluster != nil {
		for _, s := range p.cluster.chunkservers {
			has[s.Medium] = has[s.Medium] || s.Pool.Name == pool && s.State != backend.ServerRetired
		}
	}
	const cure = "the slower kind slows all volumes of a pool, so give each kind its own with --pool"
	for _, disk := range disks {
		kind := p.Medium(disk)
		if kind == backend.HDD && has[backend.SSD] {
			p.find(doctor.Warning, fmt.Sprintf("%s is a rotating disk, and pool %s has SSDs", disk, backend.PoolName(pool)), cure)
		} else if kind == backend.SSD && has[backend.HDD] {
			p.find(doctor.Warning, fmt.Sprintf("%s is an SSD, and pool %s has rotating disks", disk, backend.PoolName(pool)), cure)
		}
		has[kind] = true
	}
}

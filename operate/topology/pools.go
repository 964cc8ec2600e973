package topology

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Pool is a pool with its space.
type Pool struct {
	Name          string `json:"name"`
	FailureDomain string `json:"failure_domain"`
	Disks         int    `json:"disks"`
	Capacity      `yaml:",inline"`
}

// In returns a Status with only the chunkservers and copysets of a pool, for Capacity and Summary.
func (s *Status) In(pool string) *Status {
	pool = backend.PoolKey(pool)
	return &Status{
		byZone:       slices.ContainsFunc(s.notes.Pools, func(p backend.PoolInfo) bool { return p.Name == pool && p.Domain == backend.DomainZone }),
		Chunkservers: slices.DeleteFunc(slices.Clone(s.Chunkservers), func(c Chunkserver) bool { return c.Pool != pool }),
		Copysets:     slices.DeleteFunc(slices.Clone(s.Copysets), func(c Copyset) bool { return c.Pool != pool }),
	}
}

func (s *Status) viewPools() (all []Pool) {
	for _, p := range s.notes.Pools {
		view := Pool{Name: p.Name, FailureDomain: string(p.Domain), Disks: p.Disks, Capacity: s.In(p.Name).Capacity()}
		view.Replicas = p.Replicas
		all = append(all, view)
	}
	return all
}

// failureDomains has the machines and zones of each pool that has promised to keep its replicas on different machines.
func (s *Status) failureDomains() map[string]serverIndex {
	domains := map[string]serverIndex{"": s.In("").index()}
	for _, p := range s.Pools {
		if key := backend.PoolKey(p.Name); p.FailureDomain != string(backend.DomainDisk) {
			domains[key] = s.In(key).index()
		}
	}
	return domains
}

// poolWarnings names the pools that have too few disks, or disks of two kinds.
func (s *Status) poolWarnings() (found []string) {
	if len(s.Pools) == 0 {
		return s.mixedDisks("the cluster")
	}
	for _, p := range s.notes.Pools {
		if p.Awaited != "" && p.Disks > 0 {
			found = append(found, fmt.Sprintf("pool %s takes no volumes: it needs %s", p.Name, p.Awaited))
		}
		found = append(found, s.In(p.Name).mixedDisks("pool "+p.Name)...)
	}
	return found
}

func (s *Status) mixedDisks(title string) []string {
	kinds := map[backend.Medium][]string{}
	for _, c := range s.Chunkservers {
		if c.State != string(backend.ServerRetired) {
			kinds[c.Medium] = append(kinds[c.Medium], c.ID)
		}
	}
	if kinds[backend.SSD] == nil || kinds[backend.HDD] == nil {
		return nil
	}
	return []string{fmt.Sprintf("%s has SSDs (%s) and rotating disks (%s), which slow all its volumes: give each kind a pool, with `curve-nbd pool create`",
		title, someOf(kinds[backend.SSD]), someOf(kinds[backend.HDD]))}
}

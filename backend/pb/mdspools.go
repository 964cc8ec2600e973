package pb

import "github.com/opencurve/curve-nbd/backend"

// PoolOf is a pool as it goes over the wire, nil for the zero value.
func PoolOf(p backend.PoolInfo) *PoolInfo {
	if p == (backend.PoolInfo{}) {
		return nil
	}
	return &PoolInfo{Name: p.Name, Replicas: int64(p.Replicas), FailureDomain: string(p.Domain), Disks: int64(p.Disks), Volumes: int64(p.Volumes), Awaited: p.Awaited}
}

// ToBackend converts the pool, unchecked.
func (m *PoolInfo) ToBackend() backend.PoolInfo {
	return backend.PoolInfo{
		Pool:  backend.Pool{Name: m.GetName(), Replicas: int(m.GetReplicas()), Domain: backend.FailureDomain(m.GetFailureDomain())},
		Disks: int(m.GetDisks()), Volumes: int(m.GetVolumes()), Awaited: m.GetAwaited(),
	}
}

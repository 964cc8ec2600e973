package topology

import (
	"cmp"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Capacity is the space of a cluster. RawBytes counts every replica, and the other figures count data once.
type Capacity struct {
	RawBytes    int64 `json:"raw_bytes"`
	UsableBytes int64 `json:"usable_bytes"`
	UsedBytes   int64 `json:"used_bytes"`
	Replicas    int   `json:"replicas"`
}

// Capacity sums up the chunkservers that are neither retired nor offline. A failure domain holds one replica of a chunk,
// so space that the others cannot match is not usable. With several pools it is their sum, and Replicas is that of
// the default pool.
func (s *Status) Capacity() (c Capacity) {
	if len(s.Pools) > 0 {
		for _, p := range s.Pools {
			c = Capacity{c.RawBytes + p.RawBytes, c.UsableBytes + p.UsableBytes, c.UsedBytes + p.UsedBytes, s.Pools[0].Replicas}
		}
		return c
	}
	byDomain, byDisk := map[string]int64{}, []int64(nil)
	for _, server := range s.Chunkservers {
		if server.State != string(backend.ServerRetired) && server.State != string(backend.ServerOffline) {
			c.RawBytes += server.UsedBytes + server.FreeBytes
			c.UsedBytes += server.UsedBytes
			domain := cmp.Or(server.Machine, server.ID)
			if s.byZone {
				domain = server.Zone
			}
			byDomain[domain] += server.usable
			byDisk = append(byDisk, server.usable)
		}
	}
	if len(s.Copysets) == 0 || len(byDisk) == 0 {
		return Capacity{RawBytes: c.RawBytes}
	}
	c.Replicas = max(1, len(s.Copysets[0].Peers))
	domains := slices.Sorted(maps.Values(byDomain))
	if len(domains) < c.Replicas {
		domains = slices.Sorted(slices.Values(byDisk))
	}
	copies := min(c.Replicas, len(domains))
	c.UsedBytes, c.UsableBytes = c.UsedBytes/int64(copies), c.RawBytes
	var sum int64
	for i, bytes := range domains { // each larger domain takes at most one copy
		sum += bytes
		if left := copies - (len(domains) - 1 - i); left > 0 {
			c.UsableBytes = min(c.UsableBytes, sum/int64(left))
		}
	}
	return c
}

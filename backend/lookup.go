package backend

// This file finds volumes by their ids, without a listing of all volumes.

import (
	"context"
	"slices"
)

// atOnce bounds the size of one question to the MDS.
const atOnce = 1024

// LookUpVolumes returns those of the given volumes that exist, including volumes in the recycle bin. It uses Renew as a
// follower would, which changes nothing and works with the MDS of every release.
func LookUpVolumes(ctx context.Context, meta Leases, ids ...VolumeID) (map[VolumeID]VolumeInfo, error) {
	found := make(map[VolumeID]VolumeInfo, len(ids))
	for some := range slices.Chunk(ids, atOnce) {
		opens := make([]Open, len(some))
		for i, id := range some {
			opens[i] = Open{Volume: id, Follows: true}
		}
		updates, err := meta.Renew(ctx, opens)
		if err != nil {
			return nil, err
		}
		for _, u := range updates {
			if u.Volume.Name != "" {
				found[u.Volume.ID] = u.Volume
			}
		}
	}
	return found, nil
}

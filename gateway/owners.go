package gateway

import (
	"context"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// ownersAtOnce bounds the size of one question to the MDS.
const ownersAtOnce = 1024

// dropExpiredOwners clears the owners whose leases exclude nobody any more. The metadata keep the
// name of a gateway that has died until the volume is opened again. An owner stays if the MDS does
// not answer.
func (g *Gateway) dropExpiredOwners(ctx context.Context, volumes []backend.VolumeInfo) {
	var owned []*backend.VolumeInfo
	for i := range volumes {
		if v := &volumes[i]; v.Owner != "" && !g.holds(*v) {
			owned = append(owned, v)
		}
	}
	for some := range slices.Chunk(owned, ownersAtOnce) {
		opens := make([]backend.Open, len(some))
		for i, v := range some {
			opens[i] = backend.Open{Volume: v.ID, Follows: true}
		}
		updates, err := g.meta.Renew(ctx, opens)
		if err != nil {
			return
		}
		for _, u := range updates {
			if u.Free && u.Open >= 0 && u.Open < len(some) {
				some[u.Open].Owner = ""
			}
		}
	}
}

// holds says whether the lease is that of an export here, or of work in the background here.
func (g *Gateway) holds(v backend.VolumeInfo) bool {
	_, borrowed := g.borrowed.Load(v.ID)
	return v.Owner == g.opts.Owner && (borrowed || g.lookup(v.Name) != nil)
}

package chunkserver

import (
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
)

// clusterVersion says which features the chunkservers of the cluster all have.
type clusterVersion struct {
	*core
	// known is the cluster version in the last answer of the MDS, 0 for none.
	known atomic.Uint32
}

// require returns ErrNotSupported if a member of a copyset may lack a feature.
func (v *clusterVersion) require(f version.Feature, members backend.ReplicaStatus) error {
	if v.known.Load() >= f.Since {
		return nil
	}
	return v.askMembers(f, members)
}

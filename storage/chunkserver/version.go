package chunkserver

import (
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// clusterVersion says which features the chunkservers of the cluster all have.
type clusterVersion struct {
	*core
	// known is the cluster version in the last answer of the MDS, 0 for none.
	known atomic.Uint32
	// placing says that the directory has placesFormat, or is getting it.
	placing atomic.Bool
}

// see takes the cluster version from an answer of the MDS. Once all chunkservers are upgraded, the directory gets the
// format for places, which the earlier releases refuse. That is permanent, and concerns no other server.
func (v *clusterVersion) see(known uint32) {
	v.known.Store(known)
	if known < version.Oldest || v.placing.Swap(true) {
		return
	}
	v.spawn(func() { // reports do not wait for the disk
		id := v.dir.identity
		id.Format = placesFormat
		if err := v.dir.storeIdentity(id); err != nil {
			v.log.Warn("cannot change the format of the data directory: large writes are still written twice", "err", err)
			waits.Sleep(v.life, time.Minute)
			v.placing.Store(false)
			return
		}
		v.raftLog.UsePlaces()
		v.log.Info("large writes are written once from now on", "format", placesFormat)
	})
}

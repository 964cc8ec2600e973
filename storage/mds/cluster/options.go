package cluster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// maxServers and maxCopysets bound the memory of the MDS and the answer to a heartbeat.
const (
	maxServers  = 4096
	maxCopysets = 16384
)

// Options configures a Cluster. The zero value selects the defaults.
type Options struct {
	// UnstableAfter and OfflineAfter are how long a chunkserver may be silent before it is
	// in that state. The replicas of an offline server move to others. Defaults 5 s and
	// 5 min.
	UnstableAfter, OfflineAfter time.Duration
	// TimeScale is that of the MDS, which sets it.
	TimeScale int
	// MaxMoves bounds the copies for repairs that a server sends or receives at the same time. Default 2.
	MaxMoves int
	// BalanceEvery is the time between two checks for moves that only improve the placement. Default 5 s, negative for
	// never.
	BalanceEvery time.Duration
	// Auto says which copysets are created automatically.
	Auto AutoCopysets
	// Survey asks a chunkserver for its report. If it is set, the caller must call Cluster.Survey once, and no chunks
	// are placed until that has ended.
	Survey func(context.Context, backend.ServerID) (backend.Report, error)
}

// scatterWidth is the number of other servers with which a chunkserver may share copysets. It is as many as its
// replicas allow, so that many servers copy at the same time when one is lost.
const scatterWidth = (store.MaxReplicas - 1) * mostReplicas

// AutoCopysets says which copysets to create: the first ones, and more as the cluster grows.
type AutoCopysets struct {
	// MinServers must be online before copysets are created; 0 for never.
	MinServers int
	// MinMachines is the number of machines that these servers must span before the first copysets are created.
	MinMachines int
	// Replicas of each of the first copysets. Default 3. Later ones have as many as these.
	Replicas int
	// Count of copysets in each pool, 0 for as many as its disks need. A smaller count removes none.
	Count int
}

func (o Options) withDefaults() (Options, error) {
	o.UnstableAfter = cmp.Or(o.UnstableAfter, 5*time.Second)
	o.OfflineAfter = cmp.Or(o.OfflineAfter, 5*time.Minute)
	o.MaxMoves = cmp.Or(o.MaxMoves, 2)
	o.BalanceEvery = cmp.Or(o.BalanceEvery, 5*time.Second)
	o.Auto.Replicas = cmp.Or(o.Auto.Replicas, 3)
	switch {
	case o.UnstableAfter < 0 || o.OfflineAfter < o.UnstableAfter:
		return o, fmt.Errorf("%w: chunkservers unstable after %s and offline after %s: the second must not be shorter", backend.ErrInvalid, o.UnstableAfter, o.OfflineAfter)
	case o.MaxMoves < 0 || o.Auto.MinServers < 0 || o.Auto.MinMachines < 0 || o.Auto.Count < 0:
		return o, fmt.Errorf("%w: cluster options %+v: must not be negative", backend.ErrInvalid, o)
	case o.Auto.Replicas < 1 || o.Auto.Replicas > store.MaxReplicas:
		return o, fmt.Errorf("%w: %d replicas: use 1 to %d", backend.ErrInvalid, o.Auto.Replicas, store.MaxReplicas)
	}
	return o, nil
}

package cluster

import (
	"cmp"
	"sort"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// view is what is known of the cluster at one moment. Every decision is a function of a view, and does not change
// it.
type view struct {
	servers  []backend.ServerInfo         // by id
	copysets []store.Copyset              // by id
	last     backend.CopysetID            // the highest id that was issued
	first    map[string]backend.CopysetID // see Cluster.first
	reported map[backend.CopysetID]replicas
	// pools are the named pools of the cluster. pool is the one to which the view is narrowed, if it is.
	pools []backend.Pool
	pool  string
}

// replicas are the replicas of one copyset, as their chunkservers last reported them.
type replicas map[backend.ServerID]*replica

// server returns a server, or a zero value for an unknown id. It copies nothing, because placing a segment calls it for
// every replica of the cluster.
func (v *view) server(id backend.ServerID) *backend.ServerInfo {
	i, ok := sort.Find(len(v.servers), func(i int) int { return cmp.Compare(id, v.servers[i].ID) })
	if !ok {
		return new(backend.ServerInfo)
	}
	return &v.servers[i]
}

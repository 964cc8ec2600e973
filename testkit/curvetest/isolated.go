package curvetest

import (
	"time"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// electionTimeout is how long followers wait for a silent leader.
const electionTimeout = time.Second

// isolatedLeader is a server that believes that it leads, with the data that it had when it was cut off.
type isolatedLeader struct {
	server *chunkserver
	data   *store
	// stuck are the requests that it has put into its log, which never commits.
	stuck []*call
}

func (st *store) isolate(s, successor *chunkserver) {
	data := &store{cluster: st.cluster, chunks: make(map[uint64]*chunk)}
	for id, ch := range st.chunks {
		data.chunks[id] = ch.clone()
	}
	for _, set := range st.copysets {
		if set.leader != s || set.isolated != nil {
			continue
		}
		set.isolated = &isolatedLeader{server: s, data: data}
		st.cluster.after(electionTimeout, func() { st.setLeader(set, successor) })
		st.cluster.after(2*electionTimeout, func() {
			for _, c := range set.isolated.stuck {
				c.answer(status(curvepb.Redirected), nil)
			}
			set.isolated = nil
		})
	}
}

func (st *store) serveIsolated(set *copyset, r *curvepb.ChunkRequest, c *call) {
	leader := set.isolated
	if r.GetOp() != curvepb.OpRead || st.cluster.release.LeaseReads || !set.hasApplied(leader.server, r) {
		leader.stuck = append(leader.stuck, c)
		return
	}
	code, data := leader.data.read(r)
	c.answer(&curvepb.ChunkResponse{Status: &code, AppliedIndex: new(set.applied[leader.server])}, data)
}

package gateway

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// reach remembers the chunkservers that are up, but that this gateway cannot reach. Other servers lead their copysets,
// so clients notice nothing until one of those fails too.
type reach struct {
	unreached atomic.Pointer[[]backend.Stall]
}

// check updates the list. cluster is nil for a backend without chunkservers.
func (r *reach) check(ctx context.Context, cluster backend.Reach) {
	if cluster == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	unreached := cluster.Unreached(ctx)
	r.unreached.Store(&unreached)
}

func (r *reach) list() []backend.Stall {
	if unreached := r.unreached.Load(); unreached != nil {
		return *unreached
	}
	return nil
}

func (r *reach) troubles() (all []Trouble) {
	for _, s := range r.list() {
		p := problem.New(problem.ChunkserverUnreachable, problem.Chunkserver.Named(s.Server.Name()), "chunkserver %s works, but is not reached from here", s.Server.Name()).
			Explained("others lead for this gateway, and if one of them fails too, requests may wait", "check the network, and see `curve-nbd cluster status`")
		all = append(all, troubleOf(backend.TroubleOf(p, s.Since)))
	}
	return all
}

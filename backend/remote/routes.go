package remote

import (
	"log/slog"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// route is the newest known leader of a copyset.
type route struct {
	leader backend.ServerID // 0 for nobody
	term   uint64
	// resigned is a server that led in this term and has reported that it stepped down, or 0.
	resigned backend.ServerID
}

// update returns the route after a server has said who leads in which term, and whether it
// changed. What the server said counts as follows:
//
//	older term              ignored
//	newer term              accepted
//	same term, a leader     accepted, unless this leader has said that it stopped: then
//	                        only the leader itself can revoke that
//	same term, no leader    accepted from the leader only: others may not know it yet
func (r route) update(from, leader backend.ServerID, term uint64) (route, bool) {
	switch {
	case term < r.term:
		return r, false
	case term > r.term:
		return route{leader: leader, term: term}, true
	case leader != 0:
		if leader == r.resigned && from != leader {
			return r, false
		}
		return route{leader: leader, term: term}, leader != r.leader
	case from == r.leader && r.leader != 0:
		return route{term: term, resigned: r.leader}, true
	}
	return r, false
}

// routes has the routes of all copysets, from what the servers say, and passes changes on.
type routes struct {
	// mu guards everything below, and is held while a watcher is called, so that
	// calls come one at a time and in order.
	mu       sync.Mutex
	known    map[backend.CopysetID]route
	watchers []backend.RouteWatcher
	// older has the copysets for which noteOlder has logged its error.
	older map[backend.CopysetID]bool
	log   *slog.Logger
	// changed wakes whenever known changes.
	changed waits.Broadcast
}

func (r *routes) init(log *slog.Logger) {
	r.log = log
	r.known, r.older = make(map[backend.CopysetID]route), make(map[backend.CopysetID]bool)
}

func (r *routes) watch(w backend.RouteWatcher) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.watchers = append(r.watchers, w)
	for id, known := range r.known {
		w.LeaderIs(id, known.leader, known.term)
	}
}

func (r *routes) unwatch(w backend.RouteWatcher) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.Index(r.watchers, w); i >= 0 {
		r.watchers = slices.Delete(r.watchers, i, i+1)
	}
}

// update records what a server has reported, and passes it on to the watchers unless it is out of date. They get a
// known leader even if nothing has changed, because the report may answer their Ask. They get the absence of a leader
// only once: otherwise every Ask of one waiting volume would wake all others.
func (r *routes) update(from backend.ServerID, said []pb.Route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	anyChanged := false
	for _, n := range said {
		if n.Term == 0 {
			continue // the server knows nothing of this copyset
		}
		r.noteOlder(from, n)
		now, fresh := r.known[n.Copyset].update(from, n.Leader, n.Term)
		if fresh {
			r.known[n.Copyset] = now
			anyChanged = true
		} else if n.Leader == 0 || now.leader != n.Leader || now.term != n.Term {
			continue
		}
		for _, w := range r.watchers {
			w.LeaderIs(n.Copyset, n.Leader, n.Term)
		}
	}
	if anyChanged {
		r.changed.Wake()
	}
}

// noteOlder logs an error, once, if the known leader reports an older term than before. The copyset was then set back
// to an older copy of its data. Open volumes keep waiting, because that copy does not match what their clients have
// read and written. The caller holds mu.
func (r *routes) noteOlder(from backend.ServerID, said pb.Route) {
	known := r.known[said.Copyset]
	if said.Leader != from || from != known.leader || said.Term >= known.term || r.older[said.Copyset] {
		return
	}
	r.older[said.Copyset] = true
	r.log.Error("a copyset was set back to an older copy of its data: open volumes wait for the newer one; to go on with the older one, unmount them and start this gateway again",
		"copyset", uint32(said.Copyset), "leader", uint32(from), "term", said.Term, "term_before", known.term)
}

func (r *routes) lost(id backend.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range r.watchers {
		w.ServerLost(id)
	}
}

// leader returns the known route of a copyset, and a channel that is closed when any route changes.
func (r *routes) leader(id backend.CopysetID) (route, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.known[id], r.changed.Wait()
}

package chunkserver

import (
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// leaders knows who leads each copyset, as far as this server has heard, and sends every change to
// the streams.
type leaders struct {
	// mu guards the fields below. A stream's own lock may be taken under it.
	mu      sync.Mutex
	known   map[backend.CopysetID]pb.Route
	streams map[*ioStream]struct{}
}

func newLeaders() *leaders {
	return &leaders{known: make(map[backend.CopysetID]pb.Route), streams: make(map[*ioStream]struct{})}
}

// set notes the leader of a copyset, unless a newer term is known. It does not block: the
// streams send their updates later.
func (l *leaders) set(id backend.CopysetID, leader backend.ServerID, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old := l.known[id]; term < old.Term {
		return
	}
	l.known[id] = pb.Route{Copyset: id, Leader: leader, Term: term}
	for st := range l.streams {
		st.queueUpdate(id)
	}
}

// route returns the leader of a copyset, and its term.
func (l *leaders) route(id backend.CopysetID) (leader backend.ServerID, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.known[id]
	return r.Leader, r.Term
}

// forget drops a copyset whose replica was removed.
func (l *leaders) forget(id backend.CopysetID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.known, id)
}

// subscribe adds a stream, and returns all that is known now.
func (l *leaders) subscribe(st *ioStream) []pb.Route {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.streams[st] = struct{}{}
	routes := make([]pb.Route, 0, len(l.known))
	for _, r := range l.known {
		routes = append(routes, r)
	}
	return routes[:min(len(routes), pb.MaxRoutes)]
}

func (l *leaders) unsubscribe(st *ioStream) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.streams, st)
}

// routes appends the routes of copysets to dst. An unknown copyset has no leader in term 0.
func (l *leaders) routes(ids map[backend.CopysetID]struct{}, dst []pb.Route) []pb.Route {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id := range ids {
		r := l.known[id]
		r.Copyset = id
		dst = append(dst, r)
	}
	return dst
}

// ledBy lists the copysets that a server leads.
func (l *leaders) ledBy(server backend.ServerID) []backend.CopysetID {
	l.mu.Lock()
	defer l.mu.Unlock()
	var led []backend.CopysetID
	for id, r := range l.known {
		if r.Leader == server {
			led = append(led, id)
		}
	}
	return led
}

package curvebs

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// askTimeout is how long a chunkserver may take for a call that moves no data of a client.
const askTimeout = time.Second

// leaders caches the leader of each copyset. CurveBS does not report raft terms, so a term here counts how often the
// cached leader has changed. A server is cached only if it says itself that it leads.
type leaders struct {
	mu       sync.Mutex // guards all below; held while watchers are called
	cached   map[backend.CopysetID]cachedLeader
	watchers []backend.RouteWatcher

	asking sync.Map // has a leaderQuestion for each that is in flight
}

type cachedLeader struct {
	server backend.ServerID
	term   uint64
}

type leaderQuestion struct {
	server  backend.ServerID
	copyset backend.CopysetID
}

func (l *leaders) of(copyset backend.CopysetID) backend.ServerID {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cached[copyset].server
}

func (l *leaders) setCached(copyset backend.CopysetID, server backend.ServerID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.cached[copyset]
	if b.server != server {
		b = cachedLeader{server, b.term + 1}
		if l.cached == nil {
			l.cached = make(map[backend.CopysetID]cachedLeader)
		}
		l.cached[copyset] = b
	}
	for _, w := range l.watchers {
		w.LeaderIs(copyset, server, b.term)
	}
}

// Watch implements backend.Replicas. Watchers hear of a lost server only by the errors of their operations.
func (l *leaders) Watch(w backend.RouteWatcher) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchers = append(l.watchers, w)
	for copyset, b := range l.cached {
		w.LeaderIs(copyset, b.server, b.term)
	}
}

// Unwatch implements backend.Replicas.
func (l *leaders) Unwatch(w backend.RouteWatcher) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchers = slices.DeleteFunc(l.watchers, func(other backend.RouteWatcher) bool { return other == w })
}

// Claim implements backend.Replicas. It does nothing, as the MDS of CurveBS places the leaders.
func (c *chunks) Claim(backend.ServerID, backend.CopysetID) {}

// Ask implements backend.Replicas.
func (c *chunks) Ask(id backend.ServerID, copyset backend.CopysetID) {
	s, question := c.topology.server(id), leaderQuestion{id, copyset}
	if s == nil {
		return
	}
	if _, inFlight := c.asking.LoadOrStore(question, nil); inFlight {
		return
	}
	c.life.start(func() {
		defer c.asking.Delete(question)
		c.findLeader(c.life.ctx, s, copyset)
	})
}

// findLeader asks the member s who leads a copyset. It returns the leader if that is s itself or a server that the MDS
// does not list as a member, and otherwise nil: the caller asks the listed members anyway. An unlisted server can lead
// because the MDS learns of a new member only with a heartbeat, up to 10 s later.
func (c *chunks) findLeader(ctx context.Context, s *server, copyset backend.CopysetID) *server {
	named := leaderNamedBy(ctx, s, copyset)
	if named != s.raftAddress {
		if named == "" || slices.ContainsFunc(c.topology.peers(copyset).servers, func(p *server) bool { return p.raftAddress == named }) {
			return nil
		}
		s = c.topology.serverAt(ctx, named)
		if s == nil || leaderNamedBy(ctx, s, copyset) != named {
			return nil
		}
	}
	c.setCached(copyset, s.id)
	return s
}

// leaderNamedBy returns the raft address of the leader that a server knows, or "".
func leaderNamedBy(ctx context.Context, s *server, copyset backend.CopysetID) string {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var answer curvepb.LeaderResponse
	request := &curvepb.LeaderRequest{Pool: poolOf(copyset), Copyset: numberOf(copyset)}
	if _, err := s.do(ctx, &brpc.Call{Method: curvepb.GetLeader, Request: request, Response: &answer}); err != nil {
		return ""
	}
	address := answer.GetLeader().GetAddress()
	if _, _, err := net.SplitHostPort(address); err != nil { // braft appends an index
		address = address[:max(strings.LastIndexByte(address, ':'), 0)]
	}
	return address
}

// candidates yields the servers that may lead a copyset: the cached leader, the listed members, and a leader that a
// member names.
func (c *chunks) candidates(ctx context.Context, copyset backend.CopysetID) iter.Seq[*server] {
	return func(yield func(*server) bool) {
		peers, leader := c.topology.peers(copyset).servers, c.topology.server(c.of(copyset))
		if leader != nil && !yield(leader) {
			return
		}
		for _, s := range peers {
			if s != leader && !yield(s) {
				return
			}
		}
		for _, s := range peers {
			if found := c.findLeader(ctx, s, copyset); found != nil {
				yield(found)
				return
			}
		}
	}
}

// atLeader makes a call at one candidate after the other, until the leader serves it.
func (c *chunks) atLeader(ctx context.Context, copyset backend.CopysetID, call func(context.Context, *server) error) error {
	leader := c.of(copyset)
	var failures []error
	for s := range c.candidates(ctx, copyset) {
		try, cancel := context.WithTimeout(ctx, 3*askTimeout)
		err := call(try, s)
		cancel()
		if err == nil && s.id != leader {
			c.setCached(copyset, s.id)
		}
		if err == nil || ctx.Err() != nil || errors.Is(err, backend.ErrClosed) {
			return err
		}
		failures = append(failures, err)
	}
	if _, err := c.topology.freshPeers(ctx, copyset); err != nil { // for the next attempt
		return err
	}
	return fmt.Errorf("%w: %v has no leader that answers: %v", backend.ErrUnreachable, copyset, failures)
}

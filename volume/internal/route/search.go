package route

import (
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// How often the peers are asked depends on how long the search has lasted: an election
// takes tenths of a second, an outage may take hours.
const (
	askFast   = 25 * time.Millisecond  // in the first second
	askSlow   = 50 * time.Millisecond  // up to longSearch
	askSlower = 200 * time.Millisecond // then

	longSearch = 10 * time.Second
	// refreshEvery is how often a search asks Meta whether the peers are still the same.
	refreshEvery = time.Second
	// fetchTimeout is that of one call to Meta. The next call waits for fetchAgain, after a
	// failure for TroublePause.
	fetchTimeout = 5 * time.Second
	fetchAgain   = 20 * time.Millisecond
)

// search is the state of the search for a copyset's leader: which peers to ask, and when. Guarded by copyset.mu.
type search struct {
	since   time.Time // zero while nobody is asked
	nextAsk time.Time

	peers     []backend.ServerID
	refresh   bool // ask Meta for the peers
	fetching  bool
	fetchAt   time.Time // the earliest time for that
	fetchFail int       // failures in a row
}

// askPeers asks the peers who leads, if that is unknown or in doubt. overdue says that an operation has timed out.
func (c *copyset) askPeers(clock *sweepClock, out *actions, overdue bool) {
	s := &c.search
	searching := c.route.state == routeSearching
	needed := c.count > 0 && (searching || overdue || c.route.state == routeSuspect) && c.router.Fatal() == nil
	switch {
	case !needed:
		s.since = time.Time{}
	case s.since.IsZero():
		s.since, s.nextAsk = clock.now, clock.now
		c.router.metrics.Searches.Inc()
	}
	if needed && clock.due(s.nextAsk) {
		out.ask = append(out.ask, s.peers...)
		if leader := c.route.leader; leader != 0 && !slices.Contains(s.peers, leader) {
			out.ask = append(out.ask, leader)
		}
		every := askEvery(clock.now.Sub(s.since))
		if !searching {
			every = max(every, askSlow) // the present leader may still answer
		}
		s.nextAsk = clock.now.Add(every)
		clock.due(s.nextAsk)
		if clock.now.Sub(s.since) >= refreshEvery && clock.now.Sub(s.fetchAt) >= refreshEvery {
			s.refresh = true
		}
	}
	if s.refresh && !s.fetching && clock.due(s.fetchAt) {
		s.refresh, s.fetching = false, true
		out.fetch = true
	}
}

func askEvery(searched time.Duration) time.Duration {
	switch {
	case searched < time.Second:
		return askFast
	case searched < longSearch:
		return askSlow
	}
	return askSlower
}

// fetchPeers asks Meta for a copyset's peers, on a goroutine of its own, as that may take
// long.
func (r *Router) fetchPeers(c *copyset) {
	r.fetchers.Go(func() {
		ctx, cancel := context.WithTimeout(r.ctx, fetchTimeout)
		defer cancel()
		found, err := r.meta.Copyset(ctx, c.id)
		c.setPeers(found.Peers, err)
		r.Wake()
	})
}

func (c *copyset) setPeers(peers []backend.ServerID, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &c.search
	s.fetching = false
	now := time.Now()
	if err != nil {
		s.refresh = true
		s.fetchAt = now.Add(TroublePause.At(s.fetchFail))
		s.fetchFail++
		return
	}
	s.fetchFail, s.fetchAt = 0, now.Add(fetchAgain)
	for _, p := range peers {
		if !slices.Contains(s.peers, p) {
			s.nextAsk = now // ask the new peer at once
		}
	}
	s.peers = slices.Clone(peers)
}

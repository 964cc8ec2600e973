package chunkserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/chunkserver/internal/leadership"
	"github.com/opencurve/curve-nbd/backend/internal/raftnode"
)

const (
	// transferTimeout bounds an ordinary transfer, which takes milliseconds if it works.
	transferTimeout = 300 * time.Millisecond
	// patientTransfer bounds one from a server that works, so that its changes have time to finish.
	patientTransfer = 2 * time.Second
	// forceEvery is the time between two followers that are made to campaign. It is longer than a
	// promise to this leader holds back votes.
	forceEvery = 300 * time.Millisecond
	// askTimeout bounds the question to the other voters who leads.
	askTimeout = 200 * time.Millisecond
)

// transfers carries out the decisions of the steering loop, one at a time for each copyset.
type transfers struct {
	mu      sync.Mutex
	running map[backend.CopysetID]bool
	// forced is the term in which a copyset's followers were made to campaign.
	forced map[backend.CopysetID]uint64
	tasks  sync.WaitGroup
}

func (t *transfers) init() {
	t.running = make(map[backend.CopysetID]bool)
	t.forced = make(map[backend.CopysetID]uint64)
}

// possible is false while a transfer runs, and for a term that this server has given up already.
func (t *transfers) possible(led ledCopyset) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.running[led.id] && t.forced[led.id] < led.term
}

// start begins a transfer that is possible.
func (t *transfers) start(s *steering, r replica, led ledCopyset, d leadership.Decision) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running[led.id] = true
	t.tasks.Go(func() {
		forced := s.carryOut(r, led, d)
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.running, led.id)
		if forced {
			t.forced[led.id] = led.term
		}
	})
}

// carryOut moves one leadership, and says whether it had to force an election.
func (s *steering) carryOut(r replica, led ledCopyset, d leadership.Decision) (forced bool) {
	timeout := patientTransfer
	if d.Force {
		timeout = transferTimeout
	}
	ctx, cancel := context.WithTimeout(s.life, timeout)
	defer cancel()
	err := r.TransferLeadership(ctx, d.To)
	if err == nil || s.life.Err() != nil {
		return false
	}
	if !d.Force {
		s.log.Warn("cannot transfer a leadership yet", "copyset", uint32(led.id), "to", uint32(d.To), "err", err)
		return false
	}
	voters := r.Status().Voters
	if i := slices.Index(voters, d.To); i > 0 {
		voters[0], voters[i] = voters[i], voters[0]
	}
	s.forceElection(led.id, led.term, voters, err)
	return true
}

// forceElection is for a leadership that cannot be transferred, because changes in flight wait for
// a log that hangs, or because raft itself hangs. This server first stops acting as the leader: it
// has no lease and sends no heartbeats. Then it makes one follower after the other campaign, until
// one leads. If all fail, this replica leaves the term, so that an ordinary election follows.
//
// This is done once in a term, because a raft that hangs does not notice a newer term, and goes on
// saying that it leads.
func (s *steering) forceElection(id backend.CopysetID, term uint64, voters []backend.ServerID, why error) {
	link := s.hosts.link(id)
	if link == nil {
		return
	}
	// This ends the followers' promises, so that they can vote.
	ctx, cancel := context.WithTimeout(s.life, askTimeout)
	link.Release(ctx)
	cancel()
	link.Follow()
	defer link.Abdicate(term)
	others := slices.DeleteFunc(voters, func(v backend.ServerID) bool { return v == s.id() })
	for _, to := range others {
		if led, known := s.leaders.route(id); known > term && led != 0 || s.hasNewerLeader(id, term, others) {
			return
		}
		s.log.Warn("cannot transfer a leadership: making a follower campaign", "copyset", uint32(id), "follower", uint32(to), "err", why)
		if err := raftnode.Campaign(link, s.id(), to); err != nil {
			s.log.Warn("cannot make a follower campaign", "copyset", uint32(id), "follower", uint32(to), "err", err)
			continue
		}
		if !await.Sleep(s.life, forceEvery) {
			return
		}
	}
}

// hasNewerLeader asks the other voters whether they know a leader in a newer term. This server's
// own raft may hang, and not have heard of it.
func (s *steering) hasNewerLeader(id backend.CopysetID, term uint64, others []backend.ServerID) bool {
	ctx, cancel := context.WithTimeout(s.life, askTimeout)
	defer cancel()
	found := make(chan bool, len(others))
	for _, peer := range others {
		go func() { found <- s.peers.knowsNewerLeader(ctx, peer, id, term) }() // ends with ctx
	}
	yes := false
	for range others {
		yes = <-found || yes
	}
	return yes
}

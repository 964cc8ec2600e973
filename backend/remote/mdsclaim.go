package remote

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
)

// mdsClaims notices a partial partition, in which the leading MDS serves its followers, but not this client.
type mdsClaims struct {
	// allowed is set once the client opens a volume. Other clients must not move the leadership away from those that
	// serve volumes.
	allowed atomic.Bool

	mu sync.Mutex // guards the fields below
	// term is the term of the leader that followers keep naming although it answers no call, and since is when that
	// began. term is 0 after an answer.
	term  uint64
	since time.Time
}

func (c *mdsClaims) answered() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.term = 0
}

// due notes that a follower has named the leader of a term, and says whether it is time for a claim.
func (c *mdsClaims) due(term uint64, after time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	due := term == c.term && time.Since(c.since) >= after
	if due || term != c.term {
		c.term, c.since = term, time.Now()
	}
	return due && c.allowed.Load()
}

// leaderNamed notes that a follower has named the leader, in answer to a call or to Who. If followers have named it for
// a long time without any call being answered, and the leader does not answer Who either, leaderNamed asks for a
// takeover in the background. It asks all followers, because the partition may also cut some of them off from the
// leader.
func (m *Meta) leaderNamed(address string, term uint64) {
	m.mds.mu.Lock()
	defer m.mds.mu.Unlock()
	m.leaderNamedLocked(address, term)
}

func (m *Meta) leaderNamedLocked(address string, term uint64) {
	if address == "" || !m.claims.due(term, m.mds.times().Call) {
		return
	}
	c := &m.mds
	i := slices.IndexFunc(c.all, func(one *mdsConn) bool { return one.address == address })
	if c.closed || i < 0 {
		return
	}
	leader, followers := c.all[i], slices.Concat(c.all[:i], c.all[i+1:])
	m.background.Go(func() {
		if len(c.askAll(m.life, []*mdsConn{leader})) > 0 {
			return
		}
		ctx, cancel := context.WithTimeout(pb.ForCluster(m.life, c.ownCluster()), c.times().Call)
		defer cancel()
		var claims sync.WaitGroup
		for _, follower := range followers {
			// An MDS up to release 3 does not know the call. After any failure, it is made again when it is due.
			claims.Go(func() { _, _ = pb.NewMembersClient(follower.conn).Claim(ctx, &pb.ClaimRequest{Term: term}) })
		}
		claims.Wait()
	})
}

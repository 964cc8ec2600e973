package remote

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// Raft sees nothing wrong with a leader that serves its followers, but answers this client late or never. So the client
// asks a follower to claim the leadership, in two cases: when its calls have failed at a leader for a while, and when a
// caller's deadline passes at a slow leader. The second case is for callers with short deadlines, such as the MDS while
// it makes a snapshot. Their calls end before the first case applies, and every retry would fail in the same way.

// claims is what a client remembers in order to replace leaders. mu guards the maps.
type claims struct {
	mu sync.Mutex
	// running has the copysets with a claim under way, and begun counts the claims of each copyset.
	running map[backend.CopysetID]bool
	begun   map[backend.CopysetID]int
	// lastCall is how long the last call to each server as a leader took.
	lastCall map[backend.ServerID]time.Duration
}

func (c *claims) init() {
	c.running, c.begun = make(map[backend.CopysetID]bool), make(map[backend.CopysetID]int)
	c.lastCall = make(map[backend.ServerID]time.Duration)
}

// begin starts a claim, and returns how many the copyset had before. ok is false while another is in progress.
func (c *claims) begin(copyset backend.CopysetID) (earlier int, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running[copyset] {
		return 0, false
	}
	c.running[copyset] = true
	c.begun[copyset]++
	return c.begun[copyset] - 1, true
}

func (c *claims) end(copyset backend.CopysetID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, copyset)
}

// isSlow records how long a call to a server took, and reports whether that call or the one before it took limit or
// longer. The one before counts because it may have left this call almost none of the caller's time.
func (c *claims) isSlow(id backend.ServerID, took, limit time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.lastCall[id]
	c.lastCall[id] = took
	return max(before, took) >= limit
}

// Claim implements backend.Replicas. Nothing happens while an earlier claim of the copyset is under
// way.
func (c *Chunks) Claim(id backend.ServerID, copyset backend.CopysetID) {
	if id != 0 {
		c.startClaim(copyset, func(context.Context, int) backend.ServerID { return id })
	}
}

// claimFrom asks a follower to take over from a leader. The followers take turns, since one may be unable to lead.
func (c *Chunks) claimFrom(leader backend.ServerID, copyset backend.CopysetID) {
	c.startClaim(copyset, func(ctx context.Context, earlier int) backend.ServerID {
		group, err := c.where.Copyset(ctx, copyset)
		followers := slices.DeleteFunc(slices.Clone(group.Peers), func(id backend.ServerID) bool { return id == leader })
		if err != nil || len(followers) == 0 {
			return 0
		}
		return followers[earlier%len(followers)]
	})
}

// claimAtDeadline replaces a slow leader if the caller's deadline has passed, and that server still leads.
func (c *Chunks) claimAtDeadline(caller context.Context, copyset backend.CopysetID, slow route) {
	if slow.leader == 0 || !errors.Is(caller.Err(), context.DeadlineExceeded) {
		return
	}
	if now, _ := c.routes.leader(copyset); now == slow {
		c.claimFrom(slow.leader, copyset)
	}
}

// startClaim asks a server to lead, in the background. choose gets the number of the copyset's earlier claims, and
// returns that server, or 0 for none.
func (c *Chunks) startClaim(copyset backend.CopysetID, choose func(ctx context.Context, earlier int) backend.ServerID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed.Load() {
		return
	}
	earlier, ok := c.claims.begin(copyset)
	if !ok {
		return
	}
	c.running.Go(func() {
		defer c.claims.end(copyset)
		ctx, cancel := context.WithTimeout(c.life, c.times().Claiming)
		defer cancel()
		id := choose(ctx, earlier)
		if id == 0 {
			return
		}
		_, err := askServer(ctx, c, id, pb.ChunkClient.TransferLeader, &pb.TransferLeaderRequest{Copyset: uint32(copyset), To: uint32(id)})
		if c.life.Err() == nil {
			c.log.Info("asked a chunkserver to lead, because the leader is not reached from here", "copyset", uint32(copyset), "server", id, "err", err)
		}
	})
}

package remote

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

const (
	// claimTimeout bounds how long a chunkserver may take to get a leadership.
	claimTimeout = 3 * time.Second
	// claimAfter is how long a call is tried at a leader that cannot be reached before a follower is
	// asked to lead.
	claimAfter = time.Second
)

// Claim implements backend.Replicas. Nothing happens while an earlier claim of the copyset is under
// way.
func (c *Chunks) Claim(id backend.ServerID, copyset backend.CopysetID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed.Load() || id == 0 || c.claiming[copyset] {
		return
	}
	if c.claiming == nil {
		c.claiming = make(map[backend.CopysetID]bool)
	}
	c.claiming[copyset] = true
	c.running.Go(func() {
		ctx, cancel := context.WithTimeout(c.life, claimTimeout)
		defer cancel()
		_, err := askServer(ctx, c, id, pb.ChunkClient.TransferLeader, &pb.TransferLeaderRequest{Copyset: uint32(copyset), To: uint32(id)})
		if c.life.Err() == nil {
			c.log.Info("asked a chunkserver to lead, because the leader is not reached from here", "copyset", uint32(copyset), "server", id, "err", err)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.claiming, copyset)
	})
}

// claimFrom asks a follower to take over from a leader that cannot be reached.
func (c *Chunks) claimFrom(ctx context.Context, leader backend.ServerID, copyset backend.CopysetID, attempt int) {
	group, err := c.where.Copyset(ctx, copyset)
	if err != nil {
		return
	}
	for i := range group.Peers {
		if p := group.Peers[(attempt+i)%len(group.Peers)]; p != leader {
			c.Claim(p, copyset)
			return
		}
	}
}

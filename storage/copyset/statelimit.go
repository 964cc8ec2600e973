package copyset

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// stateFill returns backend.ReplicaStatus.StateFill.
func (c *core) stateFill() float64 {
	return c.state.Chunks.Fill(state.MaxMapBytes)
}

// checkStateRoom refuses a snapshot of a volume whose layers might not fit into a raft snapshot.
func (c *core) checkStateRoom() error {
	if c.stateFill() <= 1 {
		return nil
	}
	return fmt.Errorf("%w: %v has too many chunk files: remove some snapshots or volumes", backend.ErrNoSpace, c.opts.ID)
}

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

// checkStateRoom returns an error if the copyset is so large that one more layer for each chunk might not fit into a
// raft snapshot: see state.Chunks.Fill. Snapshots of volumes and grafts are then refused. The maps of the layers are in
// memory, and a replica applies no entries while it encodes them, so many layers cost memory and pauses well before
// this limit.
func (c *core) checkStateRoom() error {
	if c.stateFill() <= 1 {
		return nil
	}
	return fmt.Errorf("%w: %v has too many chunk files: remove some snapshots or volumes", backend.ErrNoSpace, c.opts.ID)
}

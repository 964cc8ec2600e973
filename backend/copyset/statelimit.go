package copyset

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/internal/state"
	"github.com/opencurve/curve-nbd/backend/internal/version"
)

// hasLargeState says whether all chunkservers can read the largest raft snapshots.
func (c *core) hasLargeState() bool { return c.opts.ClusterVersion() >= version.LargeState.Since }

// stateFill returns backend.ReplicaStatus.StateFill.
func (c *core) stateFill() float64 {
	if c.hasLargeState() {
		return c.state.Chunks.Fill(state.MaxMapBytes)
	}
	return c.state.Chunks.Fill(state.MaxMapBytesOfRelease2)
}

// checkStateRoom refuses a snapshot of a volume whose layers might not fit into a raft snapshot.
func (c *core) checkStateRoom() error {
	switch {
	case c.stateFill() <= 1:
		return nil
	case !c.hasLargeState():
		return fmt.Errorf("%w: %v has too many chunk files for a chunkserver of an earlier release: upgrade all chunkservers", backend.ErrNoSpace, c.opts.ID)
	}
	return fmt.Errorf("%w: %v has too many chunk files: remove some snapshots or volumes", backend.ErrNoSpace, c.opts.ID)
}

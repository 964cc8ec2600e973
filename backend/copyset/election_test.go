package copyset

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend/internal/virtual"
)

// Two survivors are a quorum of the three voters in the newest configuration, but not of the four before it. Only one
// of them has that configuration, and it has not heard that the entry is committed.
func TestQuorumOfAConfigurationThatIsNotAppliedElectsALeader(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 4, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, BlockBytes))
		g.awaitAllApplied()
		leader := g.leader()
		absent := g.members[leader.id%4+1]
		removed := g.members[absent.id%4+1]
		g.stop(absent.id)
		g.must(leader.replica.Load().node.Remove(t.Context(), removed.id))
		g.stop(leader.id)
		g.stop(removed.id)

		g.start(absent, nil)
		c.want(1, 0, pattern(1, BlockBytes))
	})
}

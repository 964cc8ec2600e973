package copyset

import (
	"fmt"
	"os"
	"testing"

	"github.com/opencurve/curve-nbd/backend/internal/virtual"
)

// The marker of a finished installation is removed without an fsync, so a power cut can bring it back.
func TestLostFileIsRepairedThoughTheMarkerOfAFinishedInstallationIsBack(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c, m := g.client(1), g.follower()
		g.stop(m.id)
		want := c.threeVersions()
		g.snapshotAll()
		g.start(m, nil)
		g.wantSameChunks()
		snaps := m.replica.Load().storage.snaps
		g.stop(m.id)

		number, _ := snapshotNumber(snaps.newest().ID)
		g.must(os.Link(snaps.dir+"/"+snaps.newest().ID, fmt.Sprintf("%s/%s%016x", snaps.dir, installingPrefix, number-1)))
		g.must(os.Remove(layerFile(m, 2)))
		g.start(m, nil)
		g.makeLeader(m)
		c.wantVersions(want)
	})
}

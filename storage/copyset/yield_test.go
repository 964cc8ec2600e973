package copyset

import (
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestANewLeaderThatCannotApplyItsLogHandsOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := &rig{t: t, members: make(map[backend.ServerID]*member), leaders: make(map[backend.ServerID]uint64)}
		var full atomic.Uint32
		found := []backend.ServerID{1, 2, 3}
		for _, id := range found {
			fs := crashfs.New(crashfs.Options{})
			fs.OnCall(func(c crashfs.Call) error {
				if c.Op == crashfs.OpWrite && strings.Contains(c.Path, "/chunks/") && full.Load() == uint32(id) {
					return unix.ENOSPC
				}
				return nil
			})
			m := g.add(id)
			m.dir, m.fs = "/data", fs
		}
		for _, m := range g.members {
			g.start(m, found)
		}
		t.Cleanup(func() {
			full.Store(0)
			for id := range g.members {
				g.stop(id)
			}
		})
		c, stuck := g.client(1), g.follower()
		full.Store(uint32(stuck.id))
		c.write(1, 0, pattern(1, 8192))
		g.until("the full replica is elected", func() bool {
			_ = g.leader().replica.Load().TransferLeadership(t.Context(), stuck.id)
			return stuck.replica.Load().node.Leading()
		})
		c.want(1, 0, pattern(1, 8192))
	})
}

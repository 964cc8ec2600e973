package copyset

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// brokenLog fails once it is told to.
type brokenLog struct {
	groupLog
	reads, votes atomic.Bool
}

func (l *brokenLog) GetLog(index uint64, entry *raft.Log) error {
	if l.reads.Load() {
		return fmt.Errorf("%w: entry %d", backend.ErrChecksum, index)
	}
	return l.groupLog.GetLog(index, entry)
}

func (l *brokenLog) SetUint64(key []byte, val uint64) error {
	if l.votes.Load() {
		return fmt.Errorf("%w: cannot write", backend.ErrIO)
	}
	return l.groupLog.SetUint64(key, val)
}

// The raft library would panic, and end the server with all its copysets.
func TestBrokenLogCostsOneReplicaOnly(t *testing.T) {
	for _, tc := range []struct {
		name string
		// fault breaks the log of the leader l, and makes raft notice it.
		fault func(g *rig, l *member, log *brokenLog)
		want  error
	}{
		{"an entry for a follower that lags is damaged", func(g *rig, l *member, log *brokenLog) {
			log.reads.Store(true)
			for _, o := range g.members {
				if o != l {
					g.link(l, o)
				}
			}
		}, backend.ErrChecksum},
		{"a term cannot be stored", func(g *rig, l *member, log *brokenLog) {
			log.votes.Store(true)
			g.isolate(l)
			g.until("the others have a leader", func() bool {
				for _, o := range g.members {
					if o != l && o.replica.Load().lead.Load() != nil {
						return true
					}
				}
				return false
			})
			g.rejoin(l)
		}, backend.ErrIO},
	} {
		t.Run(tc.name, virtual.Test(func(t *testing.T) {
			g := newFakeRig(t, 3, nil)
			for id, m := range g.members {
				g.stop(id)
				m.log = &brokenLog{groupLog: m.log}
			}
			for _, m := range g.members {
				g.start(m, nil)
			}
			c := g.client(1)
			c.write(1, 0, pattern(1, 4096))
			l := g.leader()
			lagging := g.follower()
			g.unlink(l, lagging)
			c.write(1, 0, pattern(2, 4096))
			last, _ := l.log.LastIndex()
			tc.fault(g, l, l.log.(*brokenLog))
			if err := <-l.failed; !errors.Is(err, tc.want) {
				t.Errorf("the replica failed with %v, expected %v", err, tc.want)
			}
			g.stop(l.id) // as its chunkserver does
			if now, _ := l.log.LastIndex(); now < last {
				t.Errorf("the broken log ended at entry %d, and now at %d", last, now)
			}
			c.want(1, 0, pattern(2, 4096))
			c.write(1, 0, pattern(3, 4096))
			c.want(1, 0, pattern(3, 4096))
		}))
	}
}

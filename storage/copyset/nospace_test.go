package copyset

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// A change that is committed is applied in the end, in order, though the disk had no
// room for it at first and had for a later one of the same blocks.
func TestCommittedChangesWaitForSpaceAndKeepTheirOrder(t *testing.T) {
	g := &rig{t: t, members: make(map[backend.ServerID]*member), leaders: make(map[backend.ServerID]uint64)}
	var refuse, refused atomic.Int64
	found := []backend.ServerID{1, 2, 3}
	for _, id := range found {
		fs := crashfs.New(crashfs.Options{})
		fs.OnCall(func(c crashfs.Call) error {
			// Every other write is refused, so that of two changes of a block the
			// first fails and the second does not.
			if c.Op == crashfs.OpWrite && strings.Contains(c.Path, "/chunks/") && refuse.Load() > 0 && refuse.Add(-1)%2 == 1 {
				refused.Add(1)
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
		refuse.Store(0)
		for id := range g.members {
			g.stop(id)
		}
	})
	c := g.client(1)
	c.write(1, 0, pattern(1, 8192))
	g.awaitAllApplied()
	for round := range 6 {
		l := g.leader().replica.Load()
		l.prop.pause(true) // both changes get into one entry
		refuse.Store(int64(8 + round))
		calls := []*call{
			newCall(c.change(backend.OpWrite, 1, 0, pattern(byte(10+round), 4096), 4096)),
			newCall(c.change(backend.OpWrite, 1, 512, pattern(byte(100+round), 1024), 1024)),
			newCall(c.change(backend.OpWrite, 1, 4096, pattern(byte(50+round), 4096), 4096)),
		}
		for _, one := range calls {
			l.Submit(&one.Op)
		}
		l.prop.pause(false)
		for _, one := range calls {
			<-one.done
			if one.Err != nil {
				t.Fatal(one.Err)
			}
		}
		want := pattern(byte(10+round), 4096)
		copy(want[512:], pattern(byte(100+round), 1024))
		c.want(1, 0, append(want, pattern(byte(50+round), 4096)...))
		g.wantSameChunks()
	}
	if refused.Load() == 0 {
		t.Error("the disk refused nothing")
	}
	for id, m := range g.members {
		if what := m.replica.Load().Trouble(); what != "" {
			t.Errorf("member %d is still in trouble: %s", id, what)
		}
	}
}

// failingThrottle lets so many blocks be copied.
type failingThrottle struct{ left atomic.Int64 }

func (f *failingThrottle) WaitN(context.Context, int) error {
	if f.left.Add(-1) < 0 {
		return backend.ErrUnreachable
	}
	return nil
}

func TestChunksOfAnUnfinishedInstallationAreNotForgotten(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		throttle := &failingThrottle{}
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs, o.Throttle = 1, throttle })
		m := g.follower()
		g.stop(m.id)
		c := g.client(1)
		for id := range backend.ChunkID(4) {
			c.write(1+id, 0, pattern(1, 4096))
		}
		g.leaveBehind()
		throttle.left.Store(2)
		g.start(m, nil)
		r := m.replica.Load()
		g.until("the first chunk counts as one of the replica", func() bool { return slices.Contains(r.ChunkIDs(), 1) })
		if err := c.do(c.change(backend.OpTrim, 1, 0, nil, testChunkSize)); err != nil {
			t.Fatal(err)
		}
		if err := g.leader().replica.Load().Snapshot(); err != nil {
			t.Fatal(err)
		}
		throttle.left.Store(1 << 30)
		g.wantSameChunks()
		if _, exists := r.store.Age(1); exists {
			t.Error("the file of a deleted chunk is left")
		}
	})
}

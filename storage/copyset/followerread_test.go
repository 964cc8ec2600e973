package copyset

import (
	"bytes"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// writeAt writes the beginning of a chunk, and returns the position that the leader answers with.
func (c *client) writeAt(chunk backend.ChunkID, data []byte) (at backend.Position) {
	op := c.change(backend.OpWrite, chunk, 0, data, int64(len(data)))
	c.g.until("a write succeeds", func() bool {
		call := newCall(op)
		c.g.leader().replica.Load().Submit(&call.Op)
		<-call.done
		at = call.Applied
		return call.Err == nil
	})
	return at
}

// serves says whether a member serves a read after a position. It must then have the data, and otherwise refuse.
func (c *client) serves(m *member, chunk backend.ChunkID, after backend.Position, want []byte) bool {
	c.g.t.Helper()
	op := c.readOp(chunk, 0, make([]byte, len(want)))
	op.After = after
	err := c.once(m, op)
	if err == nil && !bytes.Equal(op.Data, want) || err != nil && !errors.Is(err, backend.ErrNotLeader) {
		c.g.t.Fatalf("%v answers a read after %+v with other data, or with %v", m.id, after, err)
	}
	return err == nil
}

func TestFollowerServesAReadOnceItHasTheChange(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c, m := g.client(1), g.follower()
		var at backend.Position
		for seed := range byte(20) {
			at = c.writeAt(1, pattern(seed, 4096))
			c.serves(m, 1, at, pattern(seed, 4096))
		}
		want := pattern(19, 4096)
		g.until("the follower serves", func() bool { return c.serves(m, 1, at, want) })

		g.snapshotAll()
		g.restart(m.id)
		g.until("it serves after a restart without entries", func() bool { return c.serves(m, 1, at, want) })

		next := g.client(2)
		next.want(1, 0, want)
		time.Sleep(3 * announceAfter)
		if c.serves(m, 1, at, want) || !next.serves(m, 1, at, want) {
			t.Error("the follower has not learned of the new owner at once")
		}
	})
}

// A repair or a snapshot copies data from a replica that may be further on.
func TestFollowerWhoseFilesAreAheadOfItsLogRefusesReads(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c, m, want := g.client(1), g.follower(), pattern(1, 4096)
		at, r := c.writeAt(1, want), m.replica.Load()
		for _, ahead := range []*atomic.Uint64{&r.ceiling, &r.installingUpTo} {
			g.until("the follower serves", func() bool { return c.serves(m, 1, at, want) })
			ahead.Store(r.Applied() + 1)
			if c.serves(m, 1, at, want) {
				t.Error("it serves before it has applied the entry")
			}
			c.writeAt(2, want)
		}
	})
}

func TestFollowerWithoutALeaderRefusesReads(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c, m, want := g.client(1), g.follower(), pattern(1, 4096)
		at := c.writeAt(1, want)
		g.until("the follower serves", func() bool { return c.serves(m, 1, at, want) })
		for id := range g.members {
			if id != m.id {
				g.stop(id)
			}
		}
		time.Sleep(m.replica.Load().times.Suspect)
		if c.serves(m, 1, at, want) {
			t.Error("it serves on")
		}
	})
}

// The replica that is given up has applied more entries than the survivor ever had.
func TestReplicaThatWasGivenUpServesNoReadOfTheSurvivor(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		alone := false
		g := newRig(t, 3, func(o *Options) { o.Alone = alone })
		c := g.client(1)
		c.write(1, 0, pattern(1, 4096))
		g.awaitAllApplied()
		g.stop(3)
		for range 100 {
			c.write(1, 0, pattern(2, 4096))
		}
		g.snapshotAll()
		g.stop(1)
		g.stop(2)
		alone = true
		g.restart(3)
		at := c.writeAt(1, pattern(3, 4096))
		g.stop(3)
		alone = false
		g.restart(1)
		g.restart(2)
		c.want(1, 0, pattern(2, 4096))
		g.awaitAllApplied()
		for _, id := range []backend.ServerID{1, 2} {
			if m := g.members[id]; m.replica.Load().Applied() < at.Index || c.serves(m, 1, at, pattern(3, 4096)) {
				t.Errorf("%v serves, or lacks the index %d", id, at.Index)
			}
		}
	})
}

func TestFollowerRefusesAReadOfALostFileAndRepairsIt(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c, m, want := g.client(1), g.follower(), pattern(1, 4096)
		at := c.writeAt(1, want)
		g.snapshotAll()
		file := chunkFile(t, m, 1)
		g.stop(m.id)
		g.must(os.Remove(file))
		g.restart(m.id)
		g.until("the follower serves", func() bool { return c.serves(m, 1, at, want) })
	})
}

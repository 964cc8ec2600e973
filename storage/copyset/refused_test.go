package copyset

import (
	"errors"
	"os"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// wantAlive checks that no replica has failed, and that all serve what is written now.
func (g *rig) wantAlive(c *client) {
	g.t.Helper()
	c.write(1, 0, pattern(9, 4096))
	g.awaitAllApplied()
	for id, m := range g.members {
		if r := m.replica.Load(); r != nil && r.failure() != nil {
			g.t.Errorf("member %d: %v", id, r.failure())
		}
	}
}

func TestEntryWithoutMeaningHasNoEffect(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 4096))
		if _, err := g.leader().replica.Load().node.Commit([]byte{state.CommandVersion, 0xee, 1, 2, 3}); err != nil {
			t.Fatal(err)
		}
		g.wantAlive(c)
		for id := range g.members {
			g.restart(id)
		}
		g.wantAlive(c)
	})
}

// An MDS that went back in time may give out the id of a chunk again. The file of the old one stays, and
// nothing else is disturbed.
func TestChunkWhoseIDIsTakenIsRefused(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		const taken, stranger = 3, testVolume + 1
		old := pattern(5, 4096)
		for id, m := range g.members {
			op := newCall(backend.Op{Kind: backend.OpWrite, Volume: stranger, Epoch: state.StoreEpoch, Chunk: chunkRef(taken), Len: 4096, Data: old})
			m.store.Submit(&op.Op)
			<-op.done
			if op.Err != nil {
				t.Fatalf("member %d: %v", id, op.Err)
			}
		}
		c := g.client(1)
		data := pattern(1, 4096)
		refused := func(when string) {
			t.Helper()
			if err := c.do(c.change(backend.OpWrite, taken, 0, data, 4096)); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("%s: write: %v, expected ErrInvalid", when, err)
			}
			if err := c.do(c.readOp(taken, 0, make([]byte, 4096))); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("%s: read: %v, expected ErrInvalid", when, err)
			}
			g.wantAlive(c)
		}
		refused("at first")
		for id := range g.members {
			if _, err := g.restart(id).Scrub(t.Context(), nil); err != nil {
				t.Errorf("scrub of member %d: %v", id, err)
			}
		}
		refused("after a restart")

		// A replica that begins anew, and has no such file, catches up with the others.
		m := g.follower()
		g.snapshotAll()
		g.stop(m.id)
		if err := errors.Join(os.RemoveAll(m.dir), os.Mkdir(m.dir, 0o700)); err != nil {
			t.Fatal(err)
		}
		g.start(m, nil)
		refused("with a new replica")
		got := make([]byte, 4096)
		for id, o := range g.members {
			if o == m {
				continue
			}
			op := newCall(backend.Op{Kind: backend.OpRead, Volume: stranger, Epoch: state.StoreEpoch, Chunk: chunkRef(taken), Len: 4096, Data: got})
			o.store.Submit(&op.Op)
			<-op.done
			if op.Err != nil || string(got) != string(old) {
				t.Errorf("member %d has lost the old chunk: %v", id, op.Err)
			}
		}
	})
}

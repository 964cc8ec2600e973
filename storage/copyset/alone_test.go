package copyset

import (
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestLastReplicaGoesOnAlone(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		alone := false
		g := newRig(t, 3, func(o *Options) { o.Alone = alone })
		c := g.client(1)
		c.write(1, 0, pattern(1, 4096))
		g.awaitAllApplied()
		g.stop(1)
		g.stop(2)
		alone = true
		r := g.restart(3)
		c.want(1, 0, pattern(1, 4096))
		c.write(1, 4096, pattern(2, 4096))
		if !r.Alone() {
			t.Error("it does not know that it is alone")
		}
		alone = false
		g.restart(3)
		c.want(1, 4096, pattern(2, 4096))

		// An empty one has nothing to go on with.
		alone = true
		m := g.add(4)
		g.prepare(m)
		if err := g.open(m); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("an empty replica: %v", err)
		}
	})
}

// TestReplicasThatWereGivenUpElectNobody: two of three come back, and hear the survivor's term. With a newer
// one, they would lead the copyset on their own past.
func TestReplicasThatWereGivenUpElectNobody(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		alone := false
		g := newRig(t, 3, func(o *Options) { o.Alone = alone })
		c := g.client(1)
		c.write(1, 0, pattern(1, 4096))
		g.awaitAllApplied()
		g.stop(1)
		g.stop(2)
		alone = true
		survivor := g.restart(3)
		c.write(1, 0, pattern(2, 4096))
		alone = false
		chosen := survivor.Status().Term

		back := []*Replica{g.restart(1), g.restart(2)}
		for _, r := range back {
			g.until("it has heard of the survivor", func() bool { return r.node.Term() >= chosen })
		}
		for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) { // some elections
			for _, r := range back {
				if s := r.Status(); s.Leader == r.opts.Self && s.Term > chosen {
					t.Fatalf("%v leads in term %d, after the survivor's %d", s.Leader, s.Term, chosen)
				}
			}
		}
		c.want(1, 0, pattern(2, 4096))
	})
}

// Two that were given up have gone on by themselves. They must not be taken for the last ones with what was
// acknowledged: the advice would be to recover from them.
func TestReplicaThatWasGivenUpCountsAsDamaged(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		for _, cut := range []bool{false, true} {
			alone := false
			g := newRig(t, 3, func(o *Options) { o.Alone, o.TrailingLogs = alone, 1 })
			c := g.client(1)
			c.write(1, 0, pattern(1, 4096))
			g.awaitAllApplied()
			g.stop(3)
			for range 20 {
				c.write(1, 0, pattern(2, 4096))
			}
			g.awaitAllApplied()
			old := g.members[1].replica.Load()
			agreed, err := old.storage.entry(old.Applied())
			g.must(errors.Join(err, old.storage.log.SetUint64(committedKey, agreed.Index)))
			g.stop(1)
			g.stop(2)
			alone = true
			survivor := g.restart(3)
			alone = false
			g.client(2).write(1, 0, pattern(3, 4096))
			if cut {
				g.must(survivor.Snapshot())
			}
			if h, err := survivor.History(); err != nil || !h.GaveUp(agreed) || h.GaveUp(h.Terms[0]) {
				t.Errorf("%+v should have given up %+v, and nothing of its own: %v", h, agreed, err)
			}
			old = g.restart(1)
			g.must(survivor.node.AddLearner(t.Context(), 1, raftnet.PeerAddress(1)))
			g.until("it has failed", func() bool { return old.failure() != nil })
			if err := old.failure(); !errors.Is(err, ErrGivenUp) {
				t.Errorf("log cut %v: %v", cut, err)
			}
		}
	})
}

package copyset

import (
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestLastReplicaGoesOnAlone(t *testing.T) {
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
}

// TestReplicasThatWereGivenUpElectNobody: two of three come back, and hear the survivor's term. With a newer
// one, they would lead the copyset on their own past.
func TestReplicasThatWereGivenUpElectNobody(t *testing.T) {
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
		g.until("it has heard of the survivor", func() bool { return r.raft.Load().CurrentTerm() >= chosen })
	}
	for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) { // some elections
		for _, r := range back {
			if s := r.Status(); s.Leader == r.opts.Self && s.Term > chosen {
				t.Fatalf("%v leads in term %d, after the survivor's %d", s.Leader, s.Term, chosen)
			}
		}
	}
	c.want(1, 0, pattern(2, 4096))
}

package cluster_test

import (
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Pings pass, so that the follower reports and knows its leader, but changes do not reach it.
func TestAFollowerThatGetsNoChangesIsNoticed(t *testing.T) {
	now := newClock()
	m := newCluster(t, store.NewMemory(), now, cluster.Options{})
	servers := registerMany(t, m, 3)
	createCopysets(t, m, 1, 3)
	// apply has all replicas report what they have applied, a second later.
	apply := func(applied ...uint64) (behind []backend.ServerID) {
		t.Helper()
		now.advance(time.Second)
		for i, s := range servers {
			beat(t, m, report(s, backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Leader: 1, Term: 5, Applied: applied[i]}))
		}
		for id, r := range copysets(t, m)[0].Replicas {
			if !r.BehindSince.IsZero() {
				behind = append(behind, id)
			}
		}
		return behind
	}
	for i := range uint64(100) { // a busy copyset, whose followers are always a bit late
		if behind := apply(100+10*i, 95+10*i, 99+10*i); len(behind) > 0 {
			t.Fatalf("after %d s: %v are behind", i, behind)
		}
	}
	var behind []backend.ServerID
	for i := uint64(0); len(behind) == 0; i++ {
		if i > 40 {
			t.Fatal("nobody is behind")
		}
		behind = apply(1100+i, 1085, 1100+i)
	}
	if len(behind) != 1 || behind[0] != 2 {
		t.Errorf("%v are behind, want the second", behind)
	}
	if behind := apply(2000, 2000, 2000); len(behind) > 0 {
		t.Errorf("%v are still behind", behind)
	}
}

func TestAGatewayWithoutAnswersIsNoticed(t *testing.T) {
	now := newClock()
	m := newCluster(t, store.NewMemory(), now, cluster.Options{})
	registerMany(t, m, 3)
	createCopysets(t, m, 2, 3)
	long, short := now.Now().Add(-time.Minute), now.Now().Add(-time.Second)
	check := func(when, gateway string, since time.Time) {
		t.Helper()
		all := copysets(t, m)
		if c := all[0]; c.StalledGateway != gateway || !c.StalledSince.Equal(since) || all[1].StalledGateway != "" {
			t.Errorf("%s: %q stalls since %v, want %q since %v; the other copyset: %q", when, c.StalledGateway, c.StalledSince, gateway, since, all[1].StalledGateway)
		}
	}
	for range 5 { // the order does not matter
		m.Stalled("b", []backend.Stall{{Copyset: 1, Since: short}})
		m.Stalled("a", []backend.Stall{{Copyset: 1, Since: long}, {Copyset: 9, Since: long}})
		m.Stalled("b", []backend.Stall{{Copyset: 1, Since: short}})
		check("two gateways", "a", long)
		now.advance(time.Second)
	}
	for range 3 {
		m.Stalled("b", []backend.Stall{{Copyset: 1, Since: short}})
		now.advance(time.Second)
	}
	check("one got its answers", "b", short)
	now.advance(3 * time.Second)
	check("all did", "", time.Time{})
}

func TestAChunkserverOutOfAGatewaysReachIsNoticed(t *testing.T) {
	now := newClock()
	m := newCluster(t, store.NewMemory(), now, cluster.Options{UnstableAfter: 5 * time.Second})
	servers := registerMany(t, m, 3)
	began := now.Now()
	check := func(when, gateway string) {
		t.Helper()
		all, err := m.Servers(t.Context())
		if err != nil || all[1].UnreachedBy != gateway || all[0].UnreachedBy != "" || gateway != "" && !all[1].UnreachedSince.Equal(began) {
			t.Errorf("%s: %+v, %v; want %q", when, all, err, gateway)
		}
	}
	for _, s := range servers {
		beat(t, m, report(s))
	}
	stalls := []backend.Stall{{Server: 2, Since: began}, {Server: 9, Since: began}}
	m.Stalled("a", stalls)
	check("the MDS hears it", "a")
	now.advance(3 * time.Second)
	check("it is reached again", "")
	now.advance(3 * time.Second)
	m.Stalled("a", stalls)
	check("nobody hears it", "")
}

func TestAMoveHasAReasonAndAnEnd(t *testing.T) {
	now := newClock()
	m := newCluster(t, store.NewMemory(), now, cluster.Options{})
	servers := registerMany(t, m, 4)
	createCopysets(t, m, 1, 3)
	old := copysets(t, m)[0].Peers
	if err := m.Retire(t.Context(), old[2]); err != nil {
		t.Fatal(err)
	}
	for second := range int64(11) {
		now.advance(time.Second)
		for _, s := range servers {
			switch {
			case slices.Contains(old, s.ID):
				beat(t, m, report(s, backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Leader: old[0], Term: 5, Voters: old, Bytes: 30 << 20}))
			case second < 6:
				beat(t, m, report(s))
			default:
				beat(t, m, report(s, backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaCatchingUp, Bytes: second << 20}))
			}
		}
	}
	if c := copysets(t, m)[0]; c.MoveReason != "a server retires" || c.LeftBytes != 20<<20 || c.ReadyIn != 20*time.Second {
		t.Errorf("because %q, %d bytes and %v left", c.MoveReason, c.LeftBytes, c.ReadyIn)
	}
}

package cluster_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
)

// newUnfinishedRepair has a copyset on servers 1 to 3. The first is lost, and 4 has got nothing in its place yet.
func newUnfinishedRepair(t *testing.T) *obedient {
	t.Helper()
	o := newObedientCluster(t, store.NewMemory(), 3, 1)
	o.add("zone-3")
	copyNothing(t, o, 70)
	if peers := copysets(t, o.m)[0].Peers; !slices.Contains(peers, 4) || slices.Contains(peers, 1) {
		t.Fatalf("peers %v", peers)
	}
	return o
}

// copyNothing lets seconds go by in which the repair does not get on.
func copyNothing(t *testing.T, o *obedient, seconds int) {
	t.Helper()
	for range seconds {
		o.now.advance(time.Second)
		good := backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Leader: 2, Term: 2, Voters: []backend.ServerID{1, 2, 3}}
		var empty []backend.ReplicaStatus
		if slices.Contains(copysets(t, o.m)[0].Peers, 4) {
			good.Learners = []backend.ServerID{4}
			empty = append(empty, backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, LogEnd: 1})
		}
		beat(t, o.m, report(o.servers[1], good))
		beat(t, o.m, report(o.servers[2], good))
		beat(t, o.m, report(o.servers[3], empty...))
		for _, s := range o.servers[4:] {
			beat(t, o.m, report(s))
		}
	}
}

func TestMaintenanceDoesNotCountOnAReplicaThatIsBeingMade(t *testing.T) {
	o := newUnfinishedRepair(t)
	if err := o.m.Maintain(t.Context(), 3, time.Hour); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("one of the two with the data: %v", err)
	}
	if err := o.m.Maintain(t.Context(), 4, time.Hour); err != nil {
		t.Errorf("the empty one: %v", err)
	}
}

func TestALostReplicaIsMissedUntilItIsMadeAgain(t *testing.T) {
	o := newUnfinishedRepair(t)
	if leaving := copysets(t, o.m)[0].Leaving; len(leaving) > 0 {
		t.Errorf("%v are said to have a good replica", leaving)
	}
	if err := o.m.Retire(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	if infos, err := o.m.Servers(t.Context()); err != nil || infos[0].State != backend.ServerOffline {
		t.Errorf("%+v, %v", infos, err)
	}
	if err := o.m.Forget(t.Context(), 1); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("forget during the copy: %v", err)
	}
	beat(t, o.m, report(o.servers[1], backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Leader: 2, Term: 2, Voters: []backend.ServerID{2, 3, 4}}))
	if err := o.m.Forget(t.Context(), 1); err != nil {
		t.Errorf("forget after it: %v", err)
	}
}

func TestARepairDoesNotWaitForAServerThatNoLeaderReaches(t *testing.T) {
	o := newUnfinishedRepair(t)
	other := o.add("zone-4")
	copyNothing(t, o, 90)
	if peers := copysets(t, o.m)[0].Peers; slices.Contains(peers, 4) || !slices.Contains(peers, other) {
		t.Errorf("peers %v", peers)
	}
	infos, err := o.m.Servers(t.Context())
	if err != nil || infos[3].Trouble == "" {
		t.Fatalf("%+v, %v", infos, err)
	}
	testkit.ExpectProblem(t, infos[3].Problems.All(), problem.ChunkserverUnreachable, "")
	register(t, o.m, o.servers[3])
	copyNothing(t, o, 1)
	if infos, err := o.m.Servers(t.Context()); err != nil || infos[3].State != backend.ServerOnline {
		t.Errorf("started again: %+v, %v", infos, err)
	}
}

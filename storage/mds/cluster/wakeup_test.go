package cluster_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// slowRepair has copysets on servers 1 to 3, and the first server is lost. A server copies one replica at a time, and a
// copy ends only when the test says so.
type slowRepair struct {
	t       *testing.T
	m       *mds.MDS
	now     *clock
	servers []backend.ServerInfo
	copied  map[backend.CopysetID]bool
}

const halfSecond = time.Second / 2

func newSlowRepair(t *testing.T, copysets int) *slowRepair {
	r := &slowRepair{t: t, now: newClock(), copied: map[backend.CopysetID]bool{}}
	r.m = newCluster(t, store.NewMemory(), r.now, cluster.Options{OfflineAfter: time.Minute, MaxMoves: 1, BalanceEvery: -1})
	r.servers = registerMany(t, r.m, 3)
	createCopysets(t, r.m, copysets, 3)
	beat(t, r.m, report(r.servers[0]))
	r.pass(70 * time.Second)
	return r
}

func (r *slowRepair) pass(d time.Duration) {
	for range d / halfSecond {
		r.now.advance(halfSecond)
		r.report()
	}
}

// report has the living servers send a heartbeat, the leader last.
func (r *slowRepair) report() {
	for _, s := range slices.Backward(r.servers[1:]) {
		var replicas []backend.ReplicaStatus
		for _, c := range copysets(r.t, r.m) {
			status := backend.ReplicaStatus{Copyset: c.ID, State: backend.ReplicaOK, Leader: 2, Term: 2, Voters: []backend.ServerID{1, 2, 3}}
			if r.copied[c.ID] {
				status.Voters = c.Peers
			} else if slices.Contains(c.Peers, 4) {
				status.Learners = []backend.ServerID{4}
			}
			if slices.Contains(c.Peers, s.ID) {
				replicas = append(replicas, status)
			}
		}
		beat(r.t, r.m, report(s, replicas...))
	}
}

func (r *slowRepair) addSpare() {
	r.servers = append(r.servers, register(r.t, r.m, serverOf(4, "zone-4")))
}

// begun returns the copysets that have the spare server among their peers.
func (r *slowRepair) begun() (ids []backend.CopysetID) {
	for _, c := range copysets(r.t, r.m) {
		if slices.Contains(c.Peers, 4) {
			ids = append(ids, c.ID)
		}
	}
	return ids
}

// The scheduler rests for two seconds when it has found nothing to do. The new server may come at any moment of that rest.
func TestARepairBeginsAsSoonAsThereIsAServerForIt(t *testing.T) {
	for moment := range time.Duration(4) {
		r := newSlowRepair(t, 1)
		r.pass(moment * halfSecond)
		r.addSpare()
		r.pass(halfSecond)
		if len(r.begun()) != 1 {
			t.Errorf("%v into the rest: half a second after a new server has joined, it gets %v", moment*halfSecond, r.begun())
		}
	}
}

func TestTheNextCopyOfARepairBeginsWhenOneEnds(t *testing.T) {
	r := newSlowRepair(t, 2)
	r.addSpare()
	r.pass(10 * time.Second)
	first := r.begun()
	if len(first) != 1 {
		t.Fatalf("%v are being copied, want one copyset", first)
	}
	r.copied[first[0]] = true
	r.report()
	if len(r.begun()) != 2 {
		t.Error("the heartbeat that reports the end of the first copy does not start the second")
	}
}

// The new server joins before the MDS has missed the old one, and is much emptier than all others. That may be at any moment
// of the five seconds between two rounds of balancing.
func TestTheFirstCopyToAQuicklyReplacedDiskIsARepair(t *testing.T) {
	for moment := range 10 {
		r := &slowRepair{t: t, now: newClock(), copied: map[backend.CopysetID]bool{}}
		r.m = newCluster(t, store.NewMemory(), r.now, cluster.Options{MaxMoves: 1})
		join := func(port int) {
			s := serverOf(len(r.servers)+1, "zone")
			s.Address = fmt.Sprint("10.0.0.1:", port)
			r.servers = append(r.servers, register(t, r.m, s))
		}
		join(7001)
		join(7002)
		join(7003)
		createCopysets(t, r.m, 6, 3)
		var replicas []backend.ReplicaStatus
		for _, c := range copysets(t, r.m) {
			replicas = append(replicas, backend.ReplicaStatus{Copyset: c.ID, State: backend.ReplicaOK, Leader: 2, Term: 2, Voters: c.Peers})
		}
		old := report(r.servers[0], replicas...)
		old.FreeBytes *= 2 // So the others are the fullest.
		for range 40 + moment {
			r.pass(halfSecond)
			beat(t, r.m, old)
		}
		join(7001)
		r.pass(10 * time.Second)
		if len(r.begun()) == 0 {
			t.Errorf("moment %d: no repair has begun", moment)
		}
		for _, c := range copysets(t, r.m) {
			if slices.Contains(c.Peers, 4) && slices.Contains(c.Peers, 1) {
				t.Errorf("moment %d: %v has the peers %v: a healthy replica moves, and the lost one stays", moment, c.ID, c.Peers)
			}
		}
	}
}

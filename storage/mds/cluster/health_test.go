package cluster_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// What a dead server and a follower have last said of a leader is over.
func TestACopysetWithoutAMajorityHasNoLeader(t *testing.T) {
	now := newClock()
	m := newCluster(t, store.NewMemory(), now, cluster.Options{})
	servers := registerMany(t, m, 3)
	createCopysets(t, m, 1, 3)
	said := func(leader backend.ServerID, term uint64) backend.ReplicaStatus {
		return backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Leader: leader, Term: term, Applied: term * 10}
	}
	check := func(when string, leader backend.ServerID, leaderless bool) {
		t.Helper()
		c := copysets(t, m)[0]
		if c.Leader != leader || c.LeaderlessSince.IsZero() == leaderless {
			t.Errorf("%s: leader %v, leaderless since %v; want %v, %v", when, c.Leader, c.LeaderlessSince, leader, leaderless)
		}
	}
	for _, s := range servers {
		beat(t, m, report(s, said(1, 5)))
	}
	check("all well", 1, false)

	now.advance(6 * time.Second) // the second and third are dead
	beat(t, m, report(servers[0], said(1, 5)))
	check("its leader still says that it leads", 1, false)
	beat(t, m, report(servers[0], said(0, 5)))
	check("its leader has stepped down, the dead name it", 0, true)

	beat(t, m, report(servers[1], said(2, 6)))
	check("the second is back and leads", 2, false)
	beat(t, m, report(servers[0], said(2, 6)))
	now.advance(6 * time.Second)
	beat(t, m, report(servers[0], said(2, 6)))
	check("it is dead again, and a follower has not noticed", 0, true)
	infos, err := m.Servers(t.Context())
	if err != nil || !infos[1].Silent || infos[1].Leaders != 0 || !infos[1].Since.Equal(now.Now().Add(-6*time.Second)) {
		t.Errorf("the dead one is %+v, %v", infos[1], err)
	}
}

func TestServersThatAreGoneAreForgotten(t *testing.T) {
	now := newClock()
	db := store.NewMemory()
	m := newCluster(t, db, now, cluster.Options{})
	servers := registerMany(t, m, 4)
	for _, s := range servers[:3] {
		beat(t, m, report(s))
	}
	createCopysets(t, m, 1, 3)
	forget := func(id backend.ServerID, want error, part string) {
		t.Helper()
		if err := m.Forget(t.Context(), id); !errors.Is(err, want) || err != nil && !strings.Contains(err.Error(), part) {
			t.Errorf("forget %v: %v, want %v that says %q", id, err, want, part)
		}
	}
	forget(9, backend.ErrNotFound, "no")
	held := copysets(t, m)[0].Peers[0]
	forget(held, backend.ErrBusy, "alive")
	now.advance(time.Minute)
	forget(held, backend.ErrBusy, "count on it")

	spare := backend.ServerID(0)
	for _, s := range servers {
		if !strings.Contains(strings.Join(names(copysets(t, m)[0].Peers), " "), s.ID.Name()) {
			spare = s.ID
		}
	}
	// When it was last heard, its replica had not been removed yet.
	beat(t, m, report(servers[spare-1], backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK}))
	if err := m.Retire(t.Context(), spare); err != nil {
		t.Fatal(err)
	}
	if s := states(t, m); !strings.Contains(s, spare.Name()[2:]+":retiring") {
		t.Errorf("states %s: %v still has a replica", s, spare)
	}
	now.advance(time.Hour)
	if s := states(t, m); !strings.Contains(s, spare.Name()[2:]+":retired") {
		t.Errorf("states %s: %v holds nothing", s, spare)
	}
	forget(spare, nil, "")
	forget(spare, nil, "") // again
	if s := states(t, m); strings.Contains(s, "retired") {
		t.Errorf("states %s after it was forgotten", s)
	}
	gone := servers[spare-1]
	if _, err := m.Heartbeat(t.Context(), report(gone)); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("its heartbeat: %v", err)
	}
	if _, err := m.Register(t.Context(), gone); !errors.Is(err, backend.ErrNotFound) || !strings.Contains(err.Error(), "empty data directory") {
		t.Errorf("it comes back: %v", err)
	}
	if s := register(t, m, serverOf(5, "z")); s.ID != 5 {
		t.Errorf("a new server is %v: ids must not come again", s.ID)
	}
}

func TestReplacedDiskIsRetiredAndEmptyOnceItsReplicasAreRebuilt(t *testing.T) {
	o := newObedientCluster(t, store.NewMemory(), 3, 2)
	old := o.servers[1]
	o.silent[old.ID] = true
	o.rounds(6)
	next := serverOf(4, old.Zone)
	next.Address, next.PeerAddress = old.Address, old.PeerAddress
	o.servers = append(o.servers, register(t, o.m, next))
	if err := o.m.Retire(t.Context(), old.ID); err != nil {
		t.Fatal(err)
	}
	o.rounds(40) // less than it takes a server that is only silent to be offline
	all, err := o.m.Servers(t.Context())
	if err != nil || all[1].State != backend.ServerRetired || all[1].Copysets != 0 || all[3].Copysets != 2 {
		t.Errorf("the servers are %+v, %v", all, err)
	}
}

func names(ids []backend.ServerID) (all []string) {
	for _, id := range ids {
		all = append(all, id.Name())
	}
	return all
}

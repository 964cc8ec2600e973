package cluster_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// obedient are chunkservers that do at once what they are told: a copyset's voters are its peers after the
// next report of its leader.
type obedient struct {
	t       rapid.TB
	m       *mds.MDS
	now     *clock
	servers []backend.ServerInfo
	silent  map[backend.ServerID]bool
	full    map[backend.ServerID]bool
	voters  map[backend.CopysetID][]backend.ServerID
	leader  map[backend.CopysetID]backend.ServerID
	// elections counts how often a copyset has lost its leader. As in raft, the next one has a higher term.
	elections map[backend.CopysetID]uint64
	moves     int
	// transfers counts the leaders that were told to let another one lead.
	transfers int
}

func newObedient(t rapid.TB, now *clock, m *mds.MDS) *obedient {
	return &obedient{
		t: t, m: m, now: now, silent: map[backend.ServerID]bool{}, full: map[backend.ServerID]bool{},
		voters: map[backend.CopysetID][]backend.ServerID{}, leader: map[backend.CopysetID]backend.ServerID{},
		elections: map[backend.CopysetID]uint64{},
	}
}

func (o *obedient) add(zone string) backend.ServerID {
	o.t.Helper()
	s, err := o.m.Register(context.Background(), serverOf(len(o.servers)+1, zone))
	if err != nil {
		o.t.Fatal(err)
	}
	o.servers = append(o.servers, s)
	return s.ID
}

// round has everybody report once.
func (o *obedient) round() {
	o.t.Helper()
	o.now.advance(time.Second)
	for _, s := range o.servers {
		if o.silent[s.ID] {
			continue
		}
		r := report(s)
		r.Machine = s.Machine
		if o.full[s.ID] {
			r.FreeBytes, r.Trouble = 1<<20, "disk full"
		}
		for id, voters := range o.voters {
			if !slices.Contains(voters, s.ID) {
				continue
			}
			if o.silent[o.leader[id]] || !slices.Contains(voters, o.leader[id]) {
				o.leader[id] = s.ID
				o.elections[id]++
			}
			r.Replicas = append(r.Replicas, backend.ReplicaStatus{Copyset: id, State: backend.ReplicaOK, Leader: o.leader[id], Term: 1 + o.elections[id], Voters: slices.Clone(voters)})
		}
		in, err := o.m.Heartbeat(context.Background(), r)
		if err != nil {
			o.t.Fatal(err)
		}
		for _, i := range in.Replicas {
			if i.Leader != 0 && o.leader[i.Copyset] == s.ID && i.Leader != s.ID {
				o.leader[i.Copyset] = i.Leader
				o.transfers++
			}
			if before := o.voters[i.Copyset]; before == nil || o.leader[i.Copyset] == s.ID && !slices.Equal(before, i.Peers) {
				o.voters[i.Copyset] = slices.Clone(i.Peers)
				if before != nil {
					o.moves++
				}
			}
		}
	}
}

func (o *obedient) rounds(n int) {
	for range n {
		o.round()
	}
}

func (o *obedient) loads() map[backend.ServerID]int {
	loads := map[backend.ServerID]int{}
	for _, s := range o.servers {
		loads[s.ID] = 0
	}
	for _, voters := range o.voters {
		for _, id := range voters {
			loads[id]++
		}
	}
	return loads
}

// zones is in how many zones the copyset is that is in the fewest.
func (o *obedient) zones() int {
	least := len(o.servers)
	for _, voters := range o.voters {
		found := map[string]bool{}
		for _, id := range voters {
			found[o.servers[id-1].Zone] = true
		}
		least = min(least, len(found))
	}
	return least
}

func TestNewChunkserversGetTheirShare(t *testing.T) {
	now := newClock()
	o := newObedient(t, now, newCluster(t, store.NewMemory(), now, cluster.Options{}))
	for i := range 3 {
		o.add(fmt.Sprint("zone-", i))
	}
	createCopysets(t, o.m, 12, 3)
	o.rounds(3)
	for i := range 3 {
		o.add(fmt.Sprint("zone-", i))
	}
	o.rounds(300)
	for id, n := range o.loads() {
		if n != 6 {
			t.Errorf("%v holds %d replicas of 36 on 6 servers", id, n)
		}
	}
	if o.zones() != 3 {
		t.Errorf("a copyset is in %d zones", o.zones())
	}
	if o.moves != 18 {
		t.Errorf("%d replicas moved, want 18", o.moves)
	}
}

// TestARackThatReturnsIsUsedAgain: while it was away, two replicas had to share a zone.
func TestARackThatReturnsIsUsedAgain(t *testing.T) {
	now := newClock()
	o := newObedient(t, now, newCluster(t, store.NewMemory(), now, cluster.Options{OfflineAfter: 10 * time.Second}))
	for _, zone := range []string{"a", "b", "c", "b"} {
		o.add(zone)
	}
	createCopysets(t, o.m, 4, 3)
	o.rounds(3)
	o.silent[3] = true
	o.rounds(100)
	if o.loads()[3] != 0 || o.zones() != 2 {
		t.Fatalf("without zone c: %v, %d zones", o.loads(), o.zones())
	}
	o.silent[3] = false
	o.rounds(100)
	if o.zones() != 3 {
		t.Errorf("zone c is back, and a copyset is in %d zones", o.zones())
	}
}

func TestAFullChunkserverIsRelieved(t *testing.T) {
	now := newClock()
	o := newObedient(t, now, newCluster(t, store.NewMemory(), now, cluster.Options{}))
	for i := range 4 {
		o.add(fmt.Sprint("zone-", i))
	}
	createCopysets(t, o.m, 4, 3)
	o.rounds(3)
	o.full[1] = true
	o.rounds(100)
	if n := o.loads()[1]; n != 0 {
		t.Errorf("%d replicas are still on the full one", n)
	}
}

// TestLeadersAreBalanced: after an outage one server leads everything. A while later that is over, and then
// leaders stay where they are.
func TestLeadersAreBalanced(t *testing.T) {
	now := newClock()
	o := newObedient(t, now, newCluster(t, store.NewMemory(), now, cluster.Options{}))
	for i := range 3 {
		o.add(fmt.Sprint("zone-", i))
	}
	createCopysets(t, o.m, 9, 3)
	o.rounds(3)
	for id := range o.leader {
		o.leader[id] = 1
	}
	o.rounds(4 * 60)
	if o.transfers != 0 {
		t.Errorf("%d leaders had to go within 4 minutes", o.transfers)
	}
	o.rounds(3 * 60)
	led := map[backend.ServerID]int{}
	for _, id := range o.leader {
		led[id]++
	}
	if led[1] != 3 || led[2] != 3 || led[3] != 3 {
		t.Errorf("leaders are %v", led)
	}
	before := o.transfers
	if before != 6 {
		t.Errorf("%d leaderships were transferred, want 6", before)
	}
	o.rounds(20 * 60)
	if o.transfers != before {
		t.Errorf("%d leaderships moved although all lead as many", o.transfers-before)
	}
}

// TestImprovementsEnd: whatever a cluster looks like, it gets even, nobody's zones get fewer, and then
// nothing moves.
func TestImprovementsEnd(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		now := newClock()
		m, err := mds.New(store.NewMemory(), mds.Options{Now: now.Now, Log: quiet, Cluster: &cluster.Options{BalanceEvery: time.Second}})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		o := newObedient(t, now, m)
		zones := rapid.IntRange(1, 5).Draw(t, "zones")
		add := func(n int) {
			for range n {
				o.add(fmt.Sprint("zone-", rapid.IntRange(1, zones).Draw(t, "zone")))
			}
		}
		add(rapid.IntRange(3, 6).Draw(t, "first"))
		if err := m.CreateCopysets(t.Context(), rapid.IntRange(1, 20).Draw(t, "copysets"), 3); err != nil {
			t.Fatal(err)
		}
		o.rounds(2)
		before := o.zones()
		add(rapid.IntRange(0, 5).Draw(t, "more"))
		// Replicas move one at a time, so the time depends on their number. It ends after 10 rounds without a move.
		for round, lastMove := 0, 80; round < lastMove+10; round++ {
			moved := o.moves
			o.round()
			if o.moves > moved {
				lastMove = max(lastMove, round)
			}
			// A replica may move once for its zone, and once for space.
			if replicas := 3 * len(o.voters); o.moves > min(2*replicas, 80) {
				t.Fatalf("%d moves of %d replicas", o.moves, replicas)
			}
			if now := o.zones(); now < before {
				t.Fatalf("a copyset was in %d zones, now in %d", before, now)
			}
		}
	})
}

package cluster_test

import (
	"math/rand/v2"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// smallDisk counts for six replicas.
const smallDisk = 100 << 30

func newSmallSite(t *testing.T, opts cluster.Options) *site {
	s := newSite(t, opts)
	s.addMachines(3, 1, smallDisk)
	s.settle(replicasRest)
	return s
}

func TestOldAndNewDataSpreadOverNewDisks(t *testing.T) {
	for seed := range tier.Size[uint64](4, 20) {
		s := newSmallSite(t, byDefault)
		s.rng = rand.New(rand.NewPCG(seed, 0))
		segments := []int{3, 48}[seed%2] // nearly empty, and half full
		s.write(segments)
		s.addMachines(6, 1, smallDisk)
		s.wantCopysets("with nine disks", 18)
		s.wantEven("old data", (*siteDisk).used, 0.15)
		if least, _ := s.shares((*siteDisk).leads); least == 0 {
			t.Errorf("seed %d: a disk leads nothing when the replicas have moved", seed)
		}
		for id := range s.write(2 * segments) {
			if id <= 6 {
				t.Errorf("%v gets chunks before the new copysets have caught up", id)
			}
		}
		s.settle(leadersRest)
		s.wantEven("all data", (*siteDisk).used, 0.15)
		s.wantEven("leaders", (*siteDisk).leads, 0.51)
	}
}

func TestAChosenNumberOfCopysetsStaysUntilItIsRaised(t *testing.T) {
	count := func(n, replicas int) cluster.Options {
		return cluster.Options{Auto: cluster.AutoCopysets{MinServers: 3, Count: n, Replicas: replicas}}
	}
	s := newSmallSite(t, count(2, 3))
	s.addMachines(6, 1, smallDisk)
	s.wantCopysets("with nine disks", 2)
	wantWarning(t, s.m, "some of the 9 chunkservers stay empty")
	s.restart(count(9, 1))
	s.wantCopysets("with a larger number, and another replication factor", 9)
	s.restart(count(4, 3))
	s.wantCopysets("with a smaller number", 9)
	s.restart(byDefault)
	s.wantCopysets("without a number", 18)
}

func TestMoreCopysetsWaitForAMachineThatIsAway(t *testing.T) {
	s := newSmallSite(t, byDefault)
	s.disks[2].dead = true
	s.addDisks(1, 3, smallDisk)
	s.wantCopysets("with two machines", 6)
	s.disks[2].dead = false
	s.wantCopysets("with three machines", 12)
}

func TestMoreCopysetsWaitUntilARestoreIsAccepted(t *testing.T) {
	s := newSmallSite(t, byDefault)
	set := func(r *store.Restored) {
		if err := s.db.Update(t.Context(), func(tx store.Txn) error { return store.PutRestored(tx, r) }); err != nil {
			t.Fatal(err)
		}
	}
	set(&store.Restored{At: 1})
	s.addMachines(1, 1, smallDisk)
	s.wantCopysets("after the restore", 6)
	set(nil)
	s.wantCopysets("after it was accepted", 8)
}

func TestRestoredMetadataAdoptThousandsOfNewerCopysets(t *testing.T) {
	s := newSmallSite(t, byDefault)
	if err := s.db.Update(t.Context(), func(tx store.Txn) error { return store.SkipIDs(tx, 1, 1, 2) }); err != nil {
		t.Fatal(err)
	}
	s.restart(byDefault)
	beat(t, s.m, report(s.disks[0].ServerInfo, backend.ReplicaStatus{Copyset: 16384, State: backend.ReplicaOK, Leader: 1, Voters: []backend.ServerID{1, 2, 3}}))
	if _, err := s.m.Copyset(t.Context(), 16384); err != nil {
		t.Error(err)
	}
}

func TestAnAddedCopysetGetsNoChunksBeforeItHasALeader(t *testing.T) {
	s := newSmallSite(t, byDefault)
	createCopysets(t, s.m, 7, 3)
	s.write(1)
	if chunkCounts(t, s.m)[7] != 0 {
		t.Error("it has got chunks")
	}
	s.settle(replicasRest)
	if n := s.write(1)[7]; n <= 64/7+1 || n > 2*64/7+1 {
		t.Errorf("it gets %d of 64 chunks, want more than its share, and at most twice that", n)
	}
}

func TestAVolumeStaysOnFewCopysetsOfALargeCluster(t *testing.T) {
	tier.SkipQuick(t)
	s := newSite(t, byDefault)
	s.addMachines(5, 12, 8e12)
	s.wantCopysets("with 60 disks", 580)
	for _, c := range []struct{ segments, copysets int }{{100, 64}, {1000, 256}} {
		if got := len(s.write(c.segments)); got != c.copysets {
			t.Errorf("%d GiB are on %d copysets, want %d", c.segments, got, c.copysets)
		}
	}
}

func TestAddressesAreSentOnlyWhenTheyChange(t *testing.T) {
	m := newCluster(t, store.NewMemory(), newClock(), cluster.Options{})
	r := report(registerMany(t, m, 3)[0])
	for i, want := range []int{3, 0, 4, 0} {
		if want == 4 {
			register(t, m, serverOf(4, "zone-4"))
		}
		answer := beat(t, m, r)
		r.Book = answer.Book
		if len(answer.Servers) != want {
			t.Errorf("answer %d has %d servers, want %d", i, len(answer.Servers), want)
		}
	}
}

package topology

import (
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

func editReplica(f *facts, id backend.ServerID, edit func(*backend.ReplicaStatus)) {
	r := f.copysets[0].Replicas[id]
	edit(&r)
	f.copysets[0].Replicas[id] = r
}

func silence(f *facts, ids ...backend.ServerID) {
	for _, id := range ids {
		f.servers[id-1].State, f.servers[id-1].Silent = backend.ServerOffline, true
	}
}

// addMDS gives the cluster a second MDS.
func addMDS(f *facts, second backend.MDSInfo) {
	second.ID, second.Address = 2, "b:6700"
	f.members = []backend.MDSInfo{{ID: 1, Address: f.mds[0].Address, Alive: true, Voter: true, Leads: true}, second}
}

func TestEachFaultOfAClusterHasItsKindAndSubject(t *testing.T) {
	unheard := func(f *facts) { silence(f, 2); f.copysets[0].Leader = 0 }
	for _, c := range []struct {
		kind    problem.Kind
		subject string
		fault   func(*facts)
	}{
		{problem.ClusterDown, "cluster", func(f *facts) {
			f.err, f.servers, f.copysets, f.chunkservers = backend.ErrUnreachable, nil, nil, f.chunkservers[:1]
			f.mds[0].PID, f.chunkservers[0].PID = 0, 0
		}},
		{problem.NoMDS, "cluster", func(f *facts) { f.err = backend.ErrUnreachable }},
		{problem.MDSDown, "mds2", func(f *facts) { addMDS(f, backend.MDSInfo{Voter: true}) }},
		{problem.MDSNoVote, "mds2", func(f *facts) { addMDS(f, backend.MDSInfo{Alive: true}) }},
		{problem.MetadataLost, "cluster", func(f *facts) {
			f.servers, f.copysets = nil, nil
			f.unknownServers = map[backend.ServerID]*pb.ServerStatus{2: {Replicas: []*pb.ReplicaReport{{Copyset: 7}}}}
		}},
		{problem.ChunkserverDown, "cs3", func(f *facts) { f.chunkservers[2].PID = 0 }},
		{problem.ChunkserverDown, "cs1", func(f *facts) { silence(f, 1) }},
		{problem.ChunkserverUnknown, "cs3", func(f *facts) { f.servers = f.servers[:2] }},
		{problem.ChunkserverUnheard, "cs2", unheard},
		{problem.LeaderUnheard, "7", unheard},
		{problem.ChunkserverUnreachable, "cs2", func(f *facts) { f.servers[1].UnreachedBy = "host7" }},
		{problem.Maintenance, "cs1", func(f *facts) { f.servers[0].MaintainedUntil = time.Unix(2e9, 0) }},
		{problem.Retiring, "cs1", func(f *facts) { f.servers[0].State = backend.ServerRetiring }},
		{problem.RepairPaused, "cs1", func(f *facts) { silence(f, 1); f.servers[0].Waits = true }},
		{problem.DiskNearlyFull, "cs1", func(f *facts) {
			f.servers[0].UsedBytes, f.servers[0].FreeBytes, f.servers[0].ReserveBytes = 93<<30, 7<<30, 3<<30
		}},
		{problem.NoCopysets, "cluster", func(f *facts) { f.copysets = nil }},
		{problem.NoQuorum, "7", func(f *facts) { loseLeader(f); silence(f, 1, 2) }},
		{problem.NoLeader, "7", loseLeader},
		{problem.CopysetFull, "7", func(f *facts) { editReplica(f, 2, func(r *backend.ReplicaStatus) { r.LogFull = true }) }},
		{problem.CopysetStalled, "7", func(f *facts) { f.copysets[0].StalledGateway = "host7" }},
		{problem.OneReplica, "7", func(f *facts) {
			editReplica(f, 2, func(r *backend.ReplicaStatus) { r.Voters = []backend.ServerID{2} })
		}},
		{problem.ReplicasTogether, "7", func(f *facts) { *f = *factsOnMachines("aab") }},
		{problem.ReplicaBehind, "cs3", func(f *facts) {
			editReplica(f, 3, func(r *backend.ReplicaStatus) { r.BehindSince = time.Unix(1e9, 0) })
		}},
	} {
		t.Run(string(c.kind), func(t *testing.T) {
			f := healthyFacts()
			c.fault(f)
			if p := testkit.ExpectProblem(t, f.status().Problems, c.kind, c.subject); p.Severity != c.kind.Severity() || p.Means == "" || p.Do == "" {
				t.Errorf("%#v", p)
			}
		})
	}
}

func kindsOf(all []Problem) (kinds []problem.Kind) {
	for _, p := range all {
		kinds = append(kinds, p.Kind)
	}
	return kinds
}

func TestKindOfALaterReleaseKeepsItsSeverity(t *testing.T) {
	f, sent := healthyFacts(), problem.Decode([]byte(`[{"kind":"on-fire","severity":"outage","what":"it burns"}]`))
	f.servers[0].Trouble, f.servers[0].Problems = "it burns", sent
	addMDS(f, backend.MDSInfo{Alive: true, Voter: true, Trouble: "it burns", Problems: sent})
	for _, server := range []string{"cs1", "mds2"} {
		if p := testkit.ExpectProblem(t, f.status().Problems, "on-fire", server); p.Severity != problem.Outage {
			t.Errorf("%s: %s", server, p.Severity)
		}
	}
}

func TestProblemWithoutWordsKeepsItsKind(t *testing.T) {
	f := healthyFacts()
	f.servers[0].State, f.servers[0].Problems = backend.ServerUnstable, problem.ListOf(problem.Problem{Kind: problem.DiskHung})
	if got := kindsOf(f.status().Problems); !slices.Equal(got, []problem.Kind{problem.DiskHung}) {
		t.Errorf("got %v", got)
	}
}

package cluster_test

import (
	"context"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// TestLateReportsDoNotMakeAReplicaOutdated: a report may wait for an MDS to lead, while the server
// goes on writing, and sends the next ones.
func TestLateReportsDoNotMakeAReplicaOutdated(t *testing.T) {
	db := store.NewMemory()
	first := newCluster(t, db, newClock(), cluster.Options{})
	s := registerMany(t, first, 1)[0]
	createCopysets(t, first, 1, 1)
	at := func(process, number, applied uint64) backend.Report {
		r := report(s, backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Applied: applied, LogEnd: applied + 1})
		r.Process, r.Number = process, number
		return r
	}
	second, err := mds.New(db, mds.Options{
		Log: quiet, Cluster: &cluster.Options{},
		Survey: func(context.Context, backend.ServerID) (backend.Report, error) { return at(0, 0, 900), nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	if err := second.AwaitSurvey(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name      string
		restarted bool
		report    backend.Report
		outdated  bool
	}{
		{"sent before the MDS asked", false, at(1, 7, 800), false},
		{"the next", false, at(1, 8, 1000), false},
		{"overtaken by that", false, at(1, 6, 700), false},
		{"repeated", false, at(1, 8, 1000), false},
		{"restarted", true, at(2, 1, 1000), false},
		{"of the process before", false, at(1, 9, 950), false},
		{"set back", true, at(3, 1, 500), true},
	} {
		if c.restarted {
			register(t, second, s)
		}
		got := false
		for _, i := range beat(t, second, c.report).Replicas {
			got = got || i.Outdated
		}
		if got != c.outdated {
			t.Errorf("%s: outdated %v", c.name, got)
		}
	}
}

package cluster_test

import (
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestClusterVersionIsThatOfTheOldestChunkserver(t *testing.T) {
	path := filepath.Join(t.TempDir(), "meta.db")
	open := func() *mds.MDS {
		m, err := mds.Open(path, mds.Options{Log: quiet, Cluster: &cluster.Options{}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close() })
		return m
	}
	m := open()
	servers := registerMany(t, m, 3)
	reports := func(when string, server int, own, want uint32) {
		t.Helper()
		r := report(servers[server])
		r.Version = own
		if got := beat(t, m, r).Version; got != want {
			t.Errorf("%s: cluster version %d, want %d", when, got, want)
		}
	}
	reports("two have not reported", 0, version.Current, 0)
	reports("one has not reported", 1, version.Oldest, 0)
	reports("one is of the last release", 2, version.Current+1, version.Oldest)
	reports("all are upgraded", 1, version.Current, version.Current)
	m.Close()
	m = open()
	reports("the MDS has restarted, and two are away", 0, version.Current, version.Current)
	reports("one has gone back", 1, version.Oldest, version.Oldest)
}

func TestServersAreListedWithTheirVersions(t *testing.T) {
	m := newCluster(t, store.NewMemory(), newClock(), cluster.Options{})
	r := report(registerMany(t, m, 2)[1])
	r.Version, r.Program = version.Current, "v3\x1b"
	beat(t, m, r)
	listed, err := m.Servers(t.Context())
	if err != nil || listed[0].Version != 0 || listed[1].Version != version.Current || listed[1].Program != "v3?" {
		t.Fatalf("%+v, %v", listed, err)
	}
}

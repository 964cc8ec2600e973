package topology

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
)

func TestStatusSaysWhatAnUpgradeWaitsFor(t *testing.T) {
	f := healthyFacts()
	f.members = []backend.MDSInfo{{ID: 1, Address: f.mds[0].Address, Alive: true, Voter: true, Leads: true, Program: "v3"}}
	f.servers[0].Program, f.servers[0].Version = "v3", version.Current
	if s := f.status(); len(s.Upgrade) > 0 || s.MDS[0].Version != "v3" || s.Chunkservers[0].Version != "v3" {
		t.Errorf("all that have reported run v3: %+v", s)
	}
	f.servers[1].Version = version.Release2
	want := []string{
		"an earlier release runs on cs2", "v3 runs on mds1, cs1", "the leading MDS does not know the version of cs3",
		"these features wait for the upgrade of cs2: writing large payloads only once, snapshots of copysets above 3 TiB, pools, moves with snapshots",
	}
	if s := f.status(); !slices.Equal(s.Upgrade, want) || s.State != "healthy" {
		t.Errorf("%s: %q, want %q", s.State, s.Upgrade, want)
	}
}

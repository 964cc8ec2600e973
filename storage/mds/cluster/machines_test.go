package cluster_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// TestAnExistingClusterIsMended starts with copysets that were placed while nothing told the machines apart.
func TestAnExistingClusterIsMended(t *testing.T) {
	now := newClock()
	o := newObedient(t, now, newCluster(t, store.NewMemory(), now, cluster.Options{}))
	for range 6 {
		o.add("rack-1")
	}
	createCopysets(t, o.m, 12, 3)
	o.rounds(3)
	machineOf := func(id backend.ServerID) string { return fmt.Sprint("node", int(id+1)/2) }
	crowded := func() (n int) {
		for _, v := range o.voters {
			if a, b, c := machineOf(v[0]), machineOf(v[1]), machineOf(v[2]); a == b || b == c || a == c {
				n++
			}
		}
		return n
	}
	before := crowded()
	for i, s := range o.servers {
		o.servers[i].Machine = machineOf(s.ID) + "#boot"
	}
	o.rounds(300)
	if before == 0 || crowded() != 0 {
		t.Errorf("%d copysets shared a machine, and %d still do", before, crowded())
	}
	servers, err := o.m.Servers(context.Background())
	if err != nil || servers[2].Machine != "node2" || servers[3].Machine != "node2" {
		t.Errorf("%+v, %v", servers, err)
	}
}

func TestFirstCopysetsWaitForEnoughMachines(t *testing.T) {
	now := newClock()
	o := newObedient(t, now, newCluster(t, store.NewMemory(), now, cluster.Options{Auto: cluster.AutoCopysets{MinServers: 3, MinMachines: 3}}))
	for machine, disks := range []int{12, 1, 1} {
		want := fmt.Sprintf("chunkservers on 3 machines (machines so far: %d)", machine)
		if got := o.m.Notes().Awaited; got != want || len(o.voters) > 0 {
			t.Fatalf("%d copysets; the MDS waits for %q, want %q", len(o.voters), got, want)
		}
		for range disks {
			info := serverOf(len(o.servers)+1, "rack")
			info.Machine = fmt.Sprint("node", machine)
			info.ID = register(t, o.m, info).ID
			o.servers = append(o.servers, info)
		}
		o.rounds(3)
	}
	if got, held := o.m.Notes().Awaited, o.loads(); got != "" || len(o.voters) == 0 || held[13] != len(o.voters) || held[14] != len(o.voters) {
		t.Errorf("the MDS waits for %q; %d copysets, replicas %v", got, len(o.voters), held)
	}
}

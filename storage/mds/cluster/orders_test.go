package cluster_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// newObedientCluster has servers in as many zones, and copysets that are led.
func newObedientCluster(t *testing.T, db store.Store, servers, copysets int) *obedient {
	t.Helper()
	now := newClock()
	o := newObedient(t, now, newCluster(t, db, now, cluster.Options{OfflineAfter: time.Minute}))
	for i := range servers {
		o.add(fmt.Sprint("zone-", i%4))
	}
	createCopysets(t, o.m, copysets, 3)
	o.rounds(10)
	return o
}

func TestAServerInMaintenanceKeepsItsReplicasAndLeadsNothing(t *testing.T) {
	o := newObedientCluster(t, store.NewMemory(), 5, 10)
	const away = backend.ServerID(2)
	held := o.loads()[away]
	if err := o.m.Maintain(t.Context(), away, 10*time.Minute); err != nil {
		t.Fatal(err)
	}
	o.rounds(3)
	for id, leader := range o.leader {
		if leader == away {
			t.Errorf("it leads %v", id)
		}
	}
	o.silent[away] = true
	o.rounds(10 * 60)
	if n := o.loads()[away]; n != held {
		t.Errorf("it holds %d replicas, had %d, and its time is not over", n, held)
	}
	o.rounds(3 * 60)
	if n := o.loads()[away]; n != 0 {
		t.Errorf("it has not returned in time, and %d replicas still count on it", n)
	}
}

func TestMaintenanceIsRefusedWhereACopysetWouldStandStill(t *testing.T) {
	o := newObedientCluster(t, store.NewMemory(), 3, 2)
	if err := o.m.Maintain(t.Context(), 1, time.Hour); err != nil {
		t.Fatal(err)
	}
	if err := o.m.Maintain(t.Context(), 2, time.Hour); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("a second one of three: %v", err)
	}
	if err := o.m.Maintain(t.Context(), 1, 0); err != nil {
		t.Fatal(err)
	}
	if err := o.m.Maintain(t.Context(), 2, time.Hour); err != nil {
		t.Errorf("the first one is back: %v", err)
	}
	if err := o.m.Maintain(t.Context(), 9, time.Hour); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("one that does not exist: %v", err)
	}
}

func TestServersThatFallSilentAtOnceAreNotReplacedAtOnce(t *testing.T) {
	o := newObedientCluster(t, store.NewMemory(), 8, 8)
	lost := []backend.ServerID{1, 5, 2}
	for _, id := range lost {
		o.silent[id] = true
	}
	o.rounds(5 * 60)
	held := func() (n int) {
		for _, id := range lost {
			n += o.loads()[id]
		}
		return n
	}
	before := held()
	infos, err := o.m.Servers(t.Context())
	if err != nil || before == 0 || !infos[0].Waits || infos[2].Waits {
		t.Errorf("%d replicas are still on them; %+v, %v", before, infos, err)
	}
	if waiting, err := o.m.RepairLost(t.Context(), true); err != nil || len(waiting) != 3 {
		t.Errorf("%v wait, %v", waiting, err)
	}
	o.rounds(60)
	// Copysets that have lost two of three replicas cannot change.
	if after := held(); after >= before {
		t.Errorf("they are given up, and hold %d replicas, had %d", after, before)
	}
}

func TestOrdersOutliveTheMDS(t *testing.T) {
	db := store.NewMemory()
	o := newObedientCluster(t, db, 4, 2)
	if speed, err := o.m.Speed(t.Context(), ""); err != nil || speed != backend.SpeedNormal {
		t.Errorf("speed %q, %v", speed, err)
	}
	if _, err := o.m.Speed(t.Context(), "ludicrous"); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a speed that does not exist: %v", err)
	}
	if _, err := o.m.Speed(t.Context(), backend.SpeedFast); err != nil {
		t.Fatal(err)
	}
	if err := o.m.Maintain(t.Context(), 1, time.Hour); err != nil {
		t.Fatal(err)
	}
	next := newCluster(t, db, o.now, cluster.Options{})
	infos, err := next.Servers(t.Context())
	if err != nil || !infos[0].MaintainedUntil.After(o.now.Now()) || !infos[1].MaintainedUntil.IsZero() {
		t.Errorf("%+v, %v", infos, err)
	}
	if in := beat(t, next, report(o.servers[1])); in.Speed != backend.SpeedFast {
		t.Errorf("chunkservers are told %q", in.Speed)
	}
}

func TestExplainNamesEveryServer(t *testing.T) {
	o := newObedientCluster(t, store.NewMemory(), 4, 2)
	o.silent[o.servers[3].ID] = true
	o.rounds(10)
	e, err := o.m.Explain(t.Context(), 1)
	if err != nil || len(e.Servers) != 4 || e.Plan == "" {
		t.Fatalf("%+v, %v", e, err)
	}
	for _, v := range e.Servers {
		if v.Text == "" || v.Server == 4 && !strings.Contains(v.Text, "replica") && !strings.Contains(v.Text, "silent") {
			t.Errorf("%+v", v)
		}
	}
	if _, err := o.m.Explain(t.Context(), 99); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("a copyset that does not exist: %v", err)
	}
}

func TestLargeDisksGetMoreCopysets(t *testing.T) {
	for free, want := range map[int64]int{100 << 30: 6, 8 << 40: 32, 100 << 40: 60} {
		m := newCluster(t, store.NewMemory(), newClock(), cluster.Options{Auto: cluster.AutoCopysets{MinServers: 3}})
		for _, s := range registerMany(t, m, 3) {
			r := report(s)
			r.UsedBytes, r.FreeBytes = 0, free
			beat(t, m, r)
		}
		if n := len(copysets(t, m)); n != want {
			t.Errorf("%d copysets on three disks of %d GiB, want %d", n, free>>30, want)
		}
	}
}

func TestMaintenanceIsRefusedWhereACopysetWouldDependOnAFullServer(t *testing.T) {
	o := newObedientCluster(t, store.NewMemory(), 3, 2)
	o.full[1] = true
	o.rounds(2)
	if err := o.m.Maintain(t.Context(), 2, time.Hour); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("one of the two with space: %v", err)
	}
	if err := o.m.Maintain(t.Context(), 1, time.Hour); err != nil {
		t.Errorf("the full one: %v", err)
	}
}

func TestAServerInMaintenanceIsNoPartOfAnOutage(t *testing.T) {
	o := newObedientCluster(t, store.NewMemory(), 6, 6)
	if err := o.m.Maintain(t.Context(), 1, time.Hour); err != nil {
		t.Fatal(err)
	}
	o.silent[1], o.silent[5] = true, true
	o.rounds(2 * 60)
	if waiting, err := o.m.RepairLost(t.Context(), false); err != nil || len(waiting) > 0 {
		t.Errorf("%v wait, %v", waiting, err)
	}
}

func TestOrdersOfAClockThatWasAheadDoNotLastUntilItsTime(t *testing.T) {
	const year = 365 * 24 * time.Hour
	db := store.NewMemory()
	o := newObedientCluster(t, db, 8, 8)
	o.now.advance(year)
	o.rounds(3)
	_, err := o.m.RepairLost(t.Context(), true)
	if err = errors.Join(err, o.m.Maintain(t.Context(), 3, time.Hour)); err != nil {
		t.Fatal(err)
	}
	o.now.advance(-year)
	o.m = newCluster(t, db, o.now, cluster.Options{OfflineAfter: time.Minute})
	o.rounds(10)
	o.silent[3] = true
	o.rounds(5 * 60)
	if o.loads()[3] != 0 {
		t.Errorf("%d replicas still count on a server that is dead", o.loads()[3])
	}
	o.silent[1], o.silent[2], o.silent[5] = true, true, true
	o.rounds(5 * 60)
	if infos, err := o.m.Servers(t.Context()); err != nil || !infos[0].Waits {
		t.Errorf("servers that fell silent at once were given up without an order: %+v, %v", infos, err)
	}
}

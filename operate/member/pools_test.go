package member

import (
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func TestOnlyTheFirstMachineCreatesThePoolThatItNames(t *testing.T) {
	s := newSite(t)
	first, second := s.newBox(), s.newBox()
	first.request.Pool, second.request.Pool = "fast", "fats"
	must(t, first.run(first.setUp()))
	second.refuses(backend.ErrNotFound, "pool create fats", func() error { return second.run(second.setUp()) })
	second.request.Pool = "fast"
	must(t, second.run(second.setUp()))
	s.edit(func() {
		if len(s.pools) != 1 || s.servers[0].Pool.Name != "fast" || s.servers[1].Pool.Name != "fast" {
			t.Errorf("the pools are %v, and the disks are in %q and %q", s.pools, s.servers[0].Pool.Name, s.servers[1].Pool.Name)
		}
	})
	second.refuses(plain.ErrUsage, "is in pool fast", func() error { return second.run(second.AddDisks(t.Context(), second.request.Disks, "default")) })
}

func TestDiskOfAnotherKindThanItsPoolWarns(t *testing.T) {
	s, boxes := newCluster(t, 1)
	b := boxes[0]
	s.edit(func() { s.pools = []*pb.PoolInfo{{Name: "bulk", Replicas: 3}} })
	for _, c := range []struct {
		has, added backend.Medium
		pool       string
		warns      bool
	}{
		{backend.SSD, backend.HDD, "", true},
		{backend.HDD, backend.SSD, "default", true},
		{backend.SSD, backend.SSD, "", false},
		{backend.SSD, "", "", false},
		{backend.SSD, backend.HDD, "bulk", false},
	} {
		var said string
		b.Say, b.Medium = func(line string) { said += line + "\n" }, func(string) backend.Medium { return c.added }
		s.edit(func() { s.servers[0].Medium = c.has })
		plan, err := b.AddDisks(t.Context(), []string{b.path("/d2")}, c.pool)
		must(t, err)
		must(t, plan.Check())
		plan.Close()
		if strings.Contains(said, "rotating disk") != c.warns {
			t.Errorf("%+v: it says %q", c, said)
		}
	}
}

func TestDiskOfAnotherPoolIsNoRoomForReplicas(t *testing.T) {
	s, boxes := newCluster(t, 3)
	b := boxes[2]
	s.edit(func() {
		s.pools = []*pb.PoolInfo{{Name: "default", Replicas: 3, Volumes: 1}, {Name: "bulk", Replicas: 3}}
	})
	must(t, b.run(b.AddDisks(t.Context(), []string{b.path("/d2")}, "bulk")))
	remove := func() error { return b.run(b.RemoveDisk(t.Context(), b.request.Disks[0])) }
	b.refuses(backend.ErrBusy, "the volumes of pool default", remove)
	s.edit(func() { s.pools[0].Volumes = 0 })
	must(t, remove())
}

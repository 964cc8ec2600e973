package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// chain writes the numbers 1, 2, 3 and so on, each when the one before is acknowledged, to slots in nine
// chunks of three volumes in turn. So at any moment the slots have the last numbers, without a gap.
type chain struct {
	off, length uint64 // in each chunk
	acked       atomic.Uint64
	// longest is the time of the slowest write.
	longest time.Duration
}

const chainSlots = 9

type volumeGroup [3]*client.Conn

func (c *chain) slot(in volumeGroup, n uint64) (*client.Conn, uint64) {
	return in[n%3], n%chainSlots/3<<24 + c.off
}

func (c *chain) content(n uint64) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, n), int(c.length/8))
}

func (c *chain) run(t *testing.T, to volumeGroup, stop *atomic.Bool) {
	for n := uint64(1); !stop.Load(); n++ {
		conn, off := c.slot(to, n)
		began := time.Now()
		if err := conn.Write(context.Background(), c.content(n), off, 0); err != nil {
			t.Errorf("write %d: %v", n, err)
			return
		}
		c.longest = max(c.longest, time.Since(began))
		c.acked.Store(n)
	}
}

// moment returns the last number, and fails the test unless the slots are of one moment.
func (c *chain) moment(t *testing.T, in volumeGroup) (last uint64) {
	t.Helper()
	var found [chainSlots]uint64
	got := make([]byte, c.length)
	for i := range found {
		conn, off := c.slot(in, uint64(i))
		err := conn.Read(t.Context(), got, off, 0)
		found[i] = binary.BigEndian.Uint64(got)
		if err != nil || !bytes.Equal(got, c.content(found[i])) {
			t.Fatalf("slot %d at %d is torn (%v)", i, c.off, err)
		}
		last = max(last, found[i])
	}
	for n := last; n > 0 && last-n < chainSlots; n-- {
		if found[n%chainSlots] != n {
			t.Fatalf("the slots at %d have %v: there was no such moment", c.off, found)
		}
	}
	return last
}

// cuts makes snapshots of the volumes a, b and c, which chains write.
type cuts struct {
	g      *gateway
	chains [3]*chain
	made   map[string][3]uint64
}

func (s *cuts) moments(suffix string) (at [3]uint64) {
	in := volumeGroup{s.g.open("a" + suffix), s.g.open("b" + suffix), s.g.open("c" + suffix)}
	defer in[0].Close()
	defer in[1].Close()
	defer in[2].Close()
	for i, c := range s.chains {
		at[i] = c.moment(s.g.t, in)
	}
	return at
}

func (s *cuts) acked() (at [3]uint64) {
	for i, c := range s.chains {
		at[i] = c.acked.Load()
	}
	return at
}

func (s *cuts) create(name string) {
	before := s.acked()
	s.g.must("volume", "snapshot", "create", "a"+name, "b"+name, "c"+name, "--control-timeout", testTimeout.String())
	after := s.acked()
	s.made[name] = s.moments(name)
	for i, at := range s.made[name] {
		if at < before[i] || at > after[i]+1 {
			s.g.t.Errorf("%s has write %d, but was made between %d and %d", name, at, before[i], after[i]+1)
		}
	}
}

func (s *cuts) remove(name string) {
	if now := s.moments(name); now != s.made[name] {
		s.g.t.Errorf("%s had the writes %v, and now %v", name, s.made[name], now)
	}
	s.g.removeSnapshot("a" + name)
	s.g.removeSnapshot("b" + name)
	s.g.removeSnapshot("c" + name)
	delete(s.made, name)
}

func (g *gateway) removeSnapshot(name string) {
	g.t.Helper()
	g.eventually(name+" stays open", func() bool { return g.cli("volume", "snapshot", "rm", name).code == 0 })
}

// layers counts the files that chunkservers have because of snapshots.
func (c *cluster) layers() int {
	files, _ := filepath.Glob(c.Path("cs*", "chunks", "*", "[89a-f]*"))
	return len(files)
}

var _ = tier.Add(TestClusterSnapshotsAreOneMomentWhileLeadersDie, tier.Faults)

// TestClusterSnapshotsAreOneMomentWhileLeadersDie: three gateways have a volume each, and a fourth one makes and
// reads the snapshots.
func TestClusterSnapshotsAreOneMomentWhileLeadersDie(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "3")
	c.awaitHealthy()
	var volumes volumeGroup
	for i, name := range []string{"a", "b", "c"} {
		g := c.serve("--owner", name)
		g.must("volume", "create", name, "--size", "64M")
		volumes[i] = g.open(name)
	}
	s := &cuts{g: c.serve("--owner", "reader"), made: map[string][3]uint64{}}
	s.chains = [3]*chain{{length: 8192}, {off: 8192, length: 512}, {off: 8704, length: 4096}} // two share a block
	var stop atomic.Bool
	var writers, killer sync.WaitGroup
	end := func() { stop.Store(true); writers.Wait(); killer.Wait() }
	defer end()
	for _, one := range s.chains {
		writers.Go(func() { one.run(t, volumes, &stop) })
	}
	for round := range scaled(2, 8) {
		victim := c.awaitHealthy().mostLeading()
		s.create(fmt.Sprint("@before", round))
		killer.Go(func() { c.cli("cluster", "stop", victim, "--kill") })
		s.create(fmt.Sprint("@during", round))
		killer.Wait()
		s.create(fmt.Sprint("@after", round))
		s.remove(fmt.Sprint("@during", round))
		c.must("cluster", "start", victim)
	}
	end()
	if list := mustJSON[[]volumeJSON](s.g, "volume", "snapshot", "list"); len(list) != 3*len(s.made) || c.layers() == 0 {
		t.Errorf("%d snapshots in %d layers, want %d", len(list), c.layers(), 3*len(s.made))
	}
	du := func() int64 { return mustJSON[volumeJSON](s.g, "volume", "du", "a").AllocatedBytes }
	withSnapshots := du()
	for name := range s.made {
		s.remove(name)
	}
	s.g.eventually("the space does not come back", func() bool { return c.layers() == 0 && du() < withSnapshots })
	for _, one := range s.chains {
		t.Logf("%d writes, the longest took %v", one.acked.Load(), one.longest)
		if at := one.moment(t, volumes); at != one.acked.Load() {
			t.Errorf("the volumes have write %d", at)
		}
	}
}

// TestClusterSnapshotsOutliveTheMDSAndTheirReplicas restores the metadata, and moves replicas.
func TestClusterSnapshotsOutliveTheMDSAndTheirReplicas(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "2", "--chunkservers", "4")
	c.awaitHealthy()
	g := c.serve()
	g.must("volume", "create", "pg", "--size", "4G")
	pg := marked{g.open("pg"), t}
	pg.write(0, 1)
	g.must("volume", "snapshot", "create", "pg@known")
	backup, dir := filepath.Join(t.TempDir(), "backup"), c.Path("mds1")
	c.must("mds", "backup", backup)
	pg.write(0, 2)
	pg.write(1<<30, 2)
	g.must("volume", "snapshot", "create", "pg@lost")
	pg.write(0, 3)

	c.kill("mds1")
	must(t, os.RemoveAll(dir))
	c.must("mds", "restore", backup, "--data-dir", dir)
	c.must("cluster", "start", "mds1")
	g.awaitLog("knows again that the volume is open here")
	wantExit(t, c.cli("mds", "accept-restore", "--yes"), exitBusy, "which is kept: pg.")
	c.must("mds", "accept-restore", "--yes", "--give-up", "pg")
	g.must("volume", "snapshot", "create", "pg@new")
	pg.write(0, 4)

	leaving := c.awaitHealthy().mostLeading()
	c.must("chunkserver", "retire", leaving)
	g.eventually("the retired server keeps files", func() bool {
		files, _ := filepath.Glob(c.Path(leaving, "chunks", "??", "*"))
		return len(files) == 0
	})
	for name, want := range map[string][2]byte{"pg@known": {1, 0}, "pg@new": {3, 2}} {
		g.brieflyOpen(name, func(v marked) {
			v.want(0, want[0])
			v.want(1<<30, want[1])
		})
		g.removeSnapshot(name)
	}
	g.eventually("the space does not come back", func() bool { return c.layers() == 0 })
	pg.want(0, 4)
}

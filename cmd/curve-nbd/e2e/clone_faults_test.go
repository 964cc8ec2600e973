package e2e

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func (g *gateway) allocated(volume string) int64 {
	return mustJSON[volumeJSON](g, "volume", "du", volume).AllocatedBytes
}

// written returns the bytes that the process has written, to files and sockets.
func (g *gateway) written() int {
	proc, err1 := procfs.NewProc(g.cmd.Process.Pid)
	counts, err2 := proc.IO()
	must(g.t, errors.Join(err1, err2))
	return int(counts.WChar)
}

func firstMiBs(n uint64, seed byte) seededRuns {
	runs := seededRuns{}
	for i := range n {
		runs[i<<20] = seed
	}
	return runs
}

var _ = tier.Add(TestFlattenOutlivesItsGateway, tier.Faults)

func TestFlattenOutlivesItsGateway(t *testing.T) {
	parallelInShortForm(t)
	u, data, kills := emptyMachine(t, s3test.Start(t)), firstMiBs(inForm[uint64](8, 2048), 1), scaled(2, 5)
	u.do("volume create v --size 10G")
	data.write(u.gateway, "v")
	u.do("volume clone v k")
	id, written, amid := u.detach("volume flatten k"), 0, 0
	for i := range kills {
		own := seededRuns{uint64(len(data)-1-i) << 20: 2}
		own.write(u.gateway, "k")
		maps.Copy(data, own)
		u.eventually("the flatten stands still", func() bool { return u.allocated("k")>>20 >= int64((i+1)*len(data)/(2*kills)) })
		if u.allocated("k")>>20 < int64(len(data)) {
			amid++
		}
		written += u.written()
		u.signal(syscall.SIGKILL)
		u.wait()
		u.gateway = serveAt(t, u.control, nil, u.cmd.Args[4:]...)
	}
	u.do("task wait " + id)
	repeated := max((written+u.written())>>20-2*len(data), 0) / kills
	t.Logf("%d kills, %d before the end; each repeats %d MiB of %d", kills, amid, repeated, len(data))
	if repeated > len(data)/2 {
		t.Fail()
	}
	if source := mustJSON[api.Volume](u.gateway, "volume", "info", "k").Source; source != "" {
		t.Errorf("it still has the source %s", source)
	}
	data.check(u.gateway, "k")
}

var _ = tier.Add(TestFlattenOutlivesTheOwnerOfItsClone, tier.Faults)

func TestFlattenOutlivesTheOwnerOfItsClone(t *testing.T) {
	tier.Only(t, tier.Faults) // it waits for leases
	c := clusterUp(t, "--copysets", "3")
	g, owner := c.serve(), c.serve()
	g.must("volume", "create", "v", "--size", "1G")
	g.brieflyOpen("v", func(v marked) { v.write(0, 1) })
	g.must("volume", "clone", "v", "k")
	marked{owner.open("k"), t}.write(8192, 2)
	owner.signal(syscall.SIGKILL)
	g.must("volume", "flatten", "k")
	g.brieflyOpen("k", func(v marked) {
		v.want(0, 1)
		v.want(8192, 2)
	})
}

// Only a flattened clone is rolled back by a copy.
func TestFullDiskLeavesNoHalfRollback(t *testing.T) {
	t.Parallel()
	small := t.TempDir()
	if err := syscall.Mount("tmpfs", small, "tmpfs", 0, "size=32m"); err != nil {
		need.Missing(t, "cannot mount: %v", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(small, syscall.MNT_DETACH) })
	u := &s3User{serve(t, nil, "--data-dir", filepath.Join(small, "data")), s3test.Start(t)}
	old, newer := firstMiBs(6, 1), firstMiBs(6, 2)
	u.do("volume create source --size 1G")
	old.write(u.gateway, "source")
	u.mustAll("volume clone source v", "volume snapshot create v@old", "volume flatten v")
	newer.write(u.gateway, "v")

	u.do("volume set v --bps 4K --bps-burst 1M") // so that it stands still after a part
	before := u.allocated("v")
	id := u.detach("volume snapshot rollback v@old")
	u.eventually("nothing is copied", func() bool { return u.allocated("v") > before+256<<10 })
	var disk syscall.Statfs_t
	filler := filepath.Join(small, "filler")
	must(t, errors.Join(syscall.Statfs(small, &disk), os.WriteFile(filler, make([]byte, int64(disk.Bavail)*disk.Bsize-1<<20), 0o600)))
	u.do("volume set v --bps 0 --bps-burst 0")
	u.signal(syscall.SIGKILL)
	u.wait()
	again := launch(t, nil, u.cmd.Args[1:]...) // serveAt would wait until it is healthy
	again.control, u.gateway = u.control, again
	u.eventually("it does not answer", func() bool { return u.cli("task", "list").code == 0 })
	u.expect(exitFailure, "was undone", "task wait "+id)
	newer.check(u.gateway, "v")

	u.eventually("the volume stays open", func() bool { return u.cli("volume", "snapshot", "rollback", "v@old").code != exitBusy })
	u.expect(exitFailure, "Nothing was changed", "volume snapshot rollback v@old")
	must(t, os.Remove(filler))
	u.do("volume snapshot rollback v@old")
	old.check(u.gateway, "v")
}

var _ = tier.Add(TestClusterRollsBackWithoutACopy, tier.Faults)

func TestClusterRollsBackWithoutACopy(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "2")
	c.awaitHealthy()
	g := c.serve()
	old, newer := seededRuns{0: 1, 16 << 20: 1, 32 << 20: 0}, seededRuns{0: 2, 16 << 20: 0, 32 << 20: 2}
	g.must("volume", "create", "v", "--size", "1G")
	old.write(g, "v")
	g.must("volume", "snapshot", "create", "v@old")
	newer.write(g, "v")
	g.must("volume", "snapshot", "create", "v@newer")
	// A server that answers late makes it copy. The next one gives that space back.
	before := g.allocated("v")
	g.eventually("it copies", func() bool {
		return g.cli("volume", "snapshot", "rollback", "v@old", "--discard").code == 0 && g.allocated("v") < before+1<<19
	})
	g.removeSnapshot("v@old")
	leader := c.awaitHealthy().mostLeading()
	c.kill(leader)
	old.check(g, "v")
	newer.check(g, "v@newer")
	c.must("cluster", "start", leader)
	g.removeSnapshot("v@newer")
	g.eventually("the space does not come back", func() bool { return c.layers() == 0 })
	old.check(g, "v")
}

//go:build !quick

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// fioOn returns a command that runs fio with verification on a volume.
func (g *gateway) fioOn(volume string, args ...string) *exec.Cmd {
	uri := fmt.Sprintf("--uri=nbd+unix:///%s?socket=%s", volume, strings.TrimPrefix(g.address("nbd"), "unix:"))
	common := []string{"--name=job", "--thread", "--ioengine=nbd", uri, "--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0", "--output-format=json"}
	return exec.CommandContext(g.t.Context(), "fio", append(common, args...)...)
}

// steadyWrites writes random blocks at a fixed rate, and reads them back.
func (g *gateway) steadyWrites(volume string, lasts time.Duration, args ...string) *exec.Cmd {
	return g.fioOn(volume, append([]string{
		"--rw=randwrite", "--size=32m", "--iodepth=2", "--rate_iops=300", "--verify_backlog=64", "--time_based", fmt.Sprint("--runtime=", int(lasts.Seconds())),
	}, args...)...)
}

// writeLatencies fails the test unless fio succeeds.
func writeLatencies(t *testing.T, fio *exec.Cmd) (p99, longest time.Duration) {
	t.Helper()
	o := finish(t, fio)
	var result struct {
		Jobs []struct {
			Write struct {
				Latency struct {
					Max        time.Duration
					Percentile map[string]time.Duration
				} `json:"clat_ns"`
			}
		}
	}
	if err := json.Unmarshal([]byte(o.stdout[max(0, strings.Index(o.stdout, "{")):]), &result); err != nil || o.code != 0 {
		t.Fatalf("fio: exit code %d, %v: %s%s", o.code, err, o.stderr, o.stdout)
	}
	l := result.Jobs[0].Write.Latency
	return l.Percentile["99.000000"], l.Max
}

// addHistory gives the volume v snapshots that differ in its last MiB, and two clones. It returns their check.
func (g *gateway) addHistory(snapshots int, size int64) (check func(*gateway)) {
	off, marks := uint64(size-1<<20), map[string]byte{"c0": 1, "c1": 2}
	for i := range snapshots {
		name := fmt.Sprint("v@", i)
		g.brieflyOpen("v", func(v marked) { v.write(off, byte(i+1)) })
		g.must("volume", "snapshot", "create", name)
		marks[name] = byte(i + 1)
	}
	g.mustAll("volume clone v@0 c0", "volume clone v@1 c1")
	return func(g *gateway) {
		for name, mark := range marks {
			g.brieflyOpen(name, func(v marked) { v.want(off, mark) })
		}
	}
}

var _ = tier.Add(TestVolumeMovesThereAndBackThroughKills, tier.Faults)

func TestVolumeMovesThereAndBackThroughKills(t *testing.T) {
	parallelInShortForm(t)
	need.Tools(t, "fio")
	size := inForm[int64](256<<20, 2<<30)
	c, bulk := clusterUp(t, "--copysets", "3"), t.TempDir()
	disks := c.addBulkPool(bulk+"/1", bulk+"/2", bulk+"/3")
	g := c.serve()
	g.must("volume", "create", "v", fmt.Sprint(size), "--segment-size", fmt.Sprint(size/8))
	content := []string{"--rw=write", "--bs=1m", "--iodepth=4", fmt.Sprint("--size=", size-1<<20)}
	writeLatencies(t, g.fioOn("v", append(content, "--do_verify=0")...))
	chunks, views := c.chunksIn("default"), g.addHistory(inForm(4, 20), size)
	awaitCopied := func(to string, eighths int64) {
		g.eventually("the move stands still", func() bool { return c.chunksIn(to) >= chunks*eighths/8 })
	}
	for _, way := range []struct{ from, to, files string }{{"default", "bulk", c.Path("cs*")}, {"bulk", "default", bulk + "/*"}} {
		id := g.startTask("volume move v --pool " + way.to)
		for i, kill := range []func(){
			func() { g.killAndWait(); g = g.serveAgain() },
			func() { c.kill("mds1"); c.must("cluster", "start", "mds1") },
			func() { disks[0].restart() },
			func() { c.kill("cs1"); c.must("cluster", "start", "cs1") },
		} {
			awaitCopied(way.to, int64(2*i+2))
			t.Logf("kill %d with %d of %d chunks in %s", i+1, c.chunksIn(way.to), chunks, way.to)
			kill()
		}
		g.must("task", "wait", id)
		views(g)
		writeLatencies(t, g.fioOn("v", append(content, "--verify_only")...))
		c.await("the source's space is free", func(v clusterJSON) bool {
			files, _ := filepath.Glob(way.files + "/chunks/??/????????????????")
			return len(files) == 0 && c.chunksIn(way.from) == 0 && v.In(way.from).Capacity().UsedBytes < size/4+256<<20 // the logs stay
		})
		if from, to := c.chunksIn(way.from), c.chunksIn(way.to); from != 0 || to != chunks {
			t.Errorf("of %d chunks, %s has %d, and %s %d", chunks, way.from, from, way.to, to)
		}
	}

	// A quorum of the target hangs, so the move cannot end before it is cancelled.
	disks[0].standStill()
	disks[1].standStill()
	id := g.startTask("volume move v --pool bulk")
	g.eventually("the move does not begin", func() bool { return c.chunksIn("bulk") > 0 })
	g.must("task", "cancel", id)
	wantExit(t, g.cli("task", "wait", id), exitFailure, "cancelled")
	g.wantInPool("", "v")
	disks[0].signal(syscall.SIGCONT)
	disks[1].signal(syscall.SIGCONT)
	writeLatencies(t, g.fioOn("v", append(content, "--verify_only")...))

	c.awaitHealthy()
	marked{g.open("v"), t}.write(0, 0) // it keeps the volume open between the runs of fio
	began, longest := time.Now(), time.Duration(0)
	for g.startTask("volume move v --pool bulk"); longest == 0 || c.chunksIn("default") > 0; {
		_, took := writeLatencies(t, g.steadyWrites("v", inForm(2*time.Second, 10*time.Second), fmt.Sprint("--size=", size), "--iodepth=16"))
		longest = max(longest, took)
	}
	views(g)
	t.Logf("under load, the move took at most %v, and the longest write %v", time.Since(began), longest)
	if longFaults && longest > time.Second {
		t.Errorf("a write has waited for %v", longest)
	}
}

var _ = tier.Add(TestPoolOfOneReplicaOutlivesItsDisk, tier.Faults)

func TestPoolOfOneReplicaOutlivesItsDisk(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1", "--copysets", "2")
	disk, g := c.addBulkPool(t.TempDir())[0], c.serve()
	g.must("volume", "create", "v", "1G", "--pool", "bulk")
	marked{g.open("v"), t}.write(0, 1)
	disk.killAndWait()
	g.killAndWait() // it leaves a lease whose owner nobody can fence
	g = c.serve()
	g.eventually("the refusal names no volume", func() bool { return strings.Contains(c.cli("chunkserver", "forget", "cs2").stderr, "data of v:") })
	g.eventually("the volume stays", func() bool {
		return strings.Contains(g.cli("volume", "rm", "v", "--purge", "--yes").stderr, "its space was not freed")
	})
	c.must("chunkserver", "forget", "cs2")
	c.addBulkPool(t.TempDir())
	g.must("volume", "create", "v", "1G", "--pool", "bulk")
	g.must("volume", "admit", "v", "--client", fmt.Sprint("pid:", os.Getpid())) // it has written to the former volume
	marked{g.open("v"), t}.write(0, 2)
	c.awaitHealthy()
}

var _ = tier.Add(TestRestoreOfTheMetadataDuringAMoveLosesNothing, tier.Faults)

func TestRestoreOfTheMetadataDuringAMoveLosesNothing(t *testing.T) {
	t.Parallel()
	const segments, segmentSize = 200, 16 << 20
	c := clusterUp(t, "--chunkservers", "1", "--copysets", "2")
	c.addBulkPool(t.TempDir())
	g := c.serve()
	g.must("volume", "create", "v", itoa(segments*segmentSize), "--segment-size", itoa(segmentSize))
	g.brieflyOpen("v", func(v marked) {
		for i := range uint64(segments) {
			v.write(i*segmentSize, byte(i+1))
		}
	})
	backup, dir := filepath.Join(t.TempDir(), "backup"), c.Path("mds1")
	c.must("mds", "backup", backup)
	g.startTask("volume move v --pool bulk")
	for g.standStill(); c.chunksIn("bulk") < 3; g.standStill() { // short turns keep the move from ending
		g.signal(syscall.SIGCONT)
		time.Sleep(10 * time.Millisecond)
	}
	c.kill("mds1")
	g.signal(syscall.SIGCONT)
	must(t, os.RemoveAll(dir))
	c.must("mds", "restore", backup, "--data-dir", dir)
	c.must("cluster", "start", "mds1")
	g.eventually("the restore is not accepted", func() bool { return c.cli("mds", "accept-restore", "--yes").code == 0 })
	g.must("volume", "move", "v", "--pool", "bulk")
	v := marked{g.open("v"), t}
	for i := range uint64(segments) {
		v.want(i*segmentSize, byte(i+1))
	}
}

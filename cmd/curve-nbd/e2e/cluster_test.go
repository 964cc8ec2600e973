package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestVolumeOutlivesEveryServer, tier.Quick, tier.Faults)

// TestVolumeOutlivesEveryServer keeps a volume busy, with everything checked that
// is read, while one server after the other is lost and comes back.
func TestVolumeOutlivesEveryServer(t *testing.T) {
	t.Parallel()
	start := time.Now()
	c := clusterUp(t)
	t.Logf("cluster up took %v", time.Since(start).Round(time.Millisecond))
	before := c.awaitHealthy()
	if len(before.MDS) != 1 || !before.MDS[0].Leader || len(before.Chunkservers) != 3 || len(before.Copysets) != 6 {
		t.Fatalf("an MDS, 3 chunkservers and 6 copysets were asked for: %+v", before)
	}
	g := c.serve()
	load := g.startLoad("pg")
	load.progress(100)

	t.Run("leader killed", func(t *testing.T) {
		c := c.at(t)
		for range scaled(1, 10) {
			victim := c.awaitHealthy().mostLeading()
			load.meter.Mark("kill -9 of the leader")
			c.kill(victim)
			load.progress(100)
			c.must("cluster", "start", victim)
		}
		victim := c.awaitHealthy().mostLeading()
		load.meter.Mark("kill -9 of " + victim)
		c.kill(victim)
		load.progress(100)
		v := c.await("degraded, every copyset led", func(v clusterJSON) bool {
			return len(v.Reasons) > 0 && !slices.ContainsFunc(v.Copysets, func(s topology.Copyset) bool { return s.Leader == "" })
		})
		if v.pid(victim) != 0 || v.chunkserver(victim).State != "down" {
			t.Errorf("%s was killed, and its status is %+v", victim, v.chunkserver(victim))
		}
		c.must("cluster", "start", victim)
		if v := c.awaitHealthy(); v.pid(victim) == 0 || v.pid(victim) == before.pid(victim) {
			t.Errorf("%s has pid %d after its restart, had %d", victim, v.pid(victim), before.pid(victim))
		}
	})

	t.Run("leader stopped in good order", func(t *testing.T) {
		leader := c.at(t).awaitHealthy().mostLeading()
		load.meter.Mark("stop of " + leader)
		c.must("cluster", "stop", leader)
		load.progress(100)
		c.must("cluster", "start", leader)
		c.awaitHealthy()
	})

	t.Run("leadership transferred", func(t *testing.T) {
		s := c.at(t).awaitHealthy().Copysets[0]
		for _, to := range s.Peers {
			load.meter.Mark("transfer to " + to)
			c.must("leader", "transfer", "--copyset", itoa(int(s.ID)), "--to", to)
			c.await("led by "+to, func(v clusterJSON) bool { return v.Copysets[0].Leader == to })
		}
	})

	t.Run("MDS killed", func(t *testing.T) {
		c := c.at(t)
		load.meter.Mark("kill -9 of mds1")
		c.kill("mds1")
		load.progress(500)
		g.open("pg").Close() // one more client of a volume that is open
		v, code := c.status()
		if code != exitDegraded || v.pid("mds1") != 0 || v.MDS[0].Leader || len(v.Chunkservers) != 3 {
			t.Errorf("exit code %d, %+v: the MDS is down, the rest is not", code, v)
		}
		// A leader that falls while there is no MDS is followed all the same.
		c.kill("cs2")
		load.progress(100)
		c.must("cluster", "start")
		c.awaitHealthy()
	})

	load.end()
	load.verify(g)
	for _, e := range load.meter.Stalls().Marked {
		t.Logf("%-24s stall %v", e.Name, e.Stall.Round(time.Millisecond))
	}
	t.Log("leader killed:", load.meter.Stalls().Only("kill -9 of the leader"))

	t.Run("everything killed at once", func(t *testing.T) {
		c := c.at(t)
		g.stop()
		c.must("cluster", "stop", "--kill")
		if v, code := c.status(); code != exitDegraded || slices.ContainsFunc(v.Chunkservers, func(s topology.Chunkserver) bool { return s.PID != 0 }) {
			t.Errorf("exit code %d, %+v: nothing runs any more", code, v)
		}
		c.must("cluster", "up")
		after := c.awaitHealthy()
		if after.MDS[0].Address != before.MDS[0].Address {
			t.Errorf("the MDS moved from %s to %s", before.MDS[0].Address, after.MDS[0].Address)
		}
		load.verify(c.serve())
	})
}

// TestClusterUpIsIdempotentAndGrows starts what is missing, and no more.
func TestClusterUpIsIdempotentAndGrows(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1", "--copysets", "2")
	before := c.awaitHealthy()
	if len(before.Copysets) != 2 || !slices.Equal(before.Copysets[0].Peers, []string{"cs1"}) {
		t.Fatalf("one chunkserver with two copysets was asked for: %+v", before)
	}
	c.must("cluster", "up")
	if again := c.awaitHealthy(); again.pid("mds1") != before.pid("mds1") || again.pid("cs1") != before.pid("cs1") {
		t.Errorf("up started again what ran: %+v, was %+v", again, before)
	}
	c.must("cluster", "up", "--chunkservers", "2")
	grown := c.awaitHealthy()
	if len(grown.Chunkservers) != 2 || grown.pid("cs2") == 0 || grown.pid("cs1") != before.pid("cs1") {
		t.Errorf("it did not grow by cs2 alone: %+v", grown)
	}
	o := c.cli("cluster", "up", "--chunkservers", "1")
	if o.code != exitUsage || !strings.Contains(o.stderr, "retire") {
		t.Errorf("exit code %d, %s: it cannot shrink", o.code, o.stderr)
	}
}

// TestClusterServersOutliveTheCommandThatStartedThem: they are in sessions of
// their own, so that the end of a terminal does not reach them.
// TestClusterUpStartsAllThatCan: one server with a damaged disk keeps no other down.
func TestClusterUpStartsAllThatCan(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--mds", "3")
	c.must("cluster", "stop", "--kill")
	must(t, os.WriteFile(c.Path("mds2", "meta.db"), make([]byte, 8192), 0o600))
	for _, command := range []string{"up", "start"} {
		if o := c.cli("cluster", command); o.code == 0 || !strings.Contains(o.stderr, "mds2 ended with exit code") {
			t.Errorf("cluster %s: exit code %d, want it to say why mds2 does not run: %s", command, o.code, o.stderr)
		}
		mds, chunkservers, err := c.Servers()
		must(t, err)
		for _, s := range append(mds, chunkservers...) {
			if runs := s.PID != 0; runs != (s.ID != "mds2") {
				t.Errorf("after cluster %s, %s runs: %t", command, s.ID, runs)
			}
		}
		c.must("cluster", "stop", "--kill")
	}
}

// TestRemovedMDSComeBack: who takes two of three MDS out gets three again from the same command.
func TestRemovedMDSComeBack(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--mds", "3")
	for _, id := range []string{"mds3", "mds2"} {
		c.must("mds", "remove", id)
	}
	c.must("cluster", "up", "--mds", "1") // as it is now
	if mds, _, err := c.Servers(); err != nil || len(mds) != 1 {
		t.Errorf("MDS %+v, %v", mds, err)
	}
	c.must("cluster", "up", "--mds", "3")
	var all []topology.Member
	if text := c.must("mds", "list", "-o", "json"); json.Unmarshal([]byte(text), &all) != nil || len(all) != 3 {
		t.Fatalf("MDS: %s", text)
	}
	for _, m := range all {
		if m.State != "leader" && m.State != "follower" {
			t.Errorf("MDS %+v, want one with a vote", m)
		}
	}
	c.awaitHealthy()
}

// TestServersAfterARestore have higher numbers than their directories, and take the ports beside the others'.
func TestServersAfterARestore(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	backup := filepath.Join(t.TempDir(), "backup")
	c.must("mds", "backup", backup)
	c.must("cluster", "stop", "mds1")
	must(t, os.RemoveAll(c.Path("mds1")))
	c.must("mds", "restore", backup, "--data-dir", c.Path("mds1"))
	c.must("cluster", "start", "mds1")
	c.must("mds", "accept-restore", "--yes")
	c.must("cluster", "up", "--chunkservers", "2")
	v := c.awaitHealthy()
	for _, command := range []string{"stop", "start"} {
		c.must("cluster", command, "cs1002")
	}
	if now := c.awaitHealthy(); now.pid("cs1002") == v.pid("cs1002") || now.pid("cs1") != v.pid("cs1") {
		t.Errorf("cs1002 was not restarted: %+v, then %+v", v, now)
	}
	_, chunkservers, err := c.Servers()
	must(t, err)
	port := func(s topology.Server) int {
		_, port, _ := strings.Cut(s.Address, ":")
		n, _ := strconv.Atoi(port)
		return n
	}
	if first, second := port(chunkservers[0]), port(chunkservers[1]); second != first+10 {
		t.Errorf("ports %d and %d", first, second)
	}
}

func TestClusterServersOutliveTheCommandThatStartedThem(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	v := c.awaitHealthy()
	for _, id := range []string{"mds1", "cs1"} {
		sid, err := sessionOf(v.pid(id))
		if err != nil || sid != v.pid(id) {
			t.Errorf("%s, pid %d, is in session %d, %v", id, v.pid(id), sid, err)
		}
	}
	c.must("cluster", "down", "--keep")
	for _, id := range []string{"mds1", "cs1"} {
		if _, err := os.Stat(c.Path(id)); err != nil {
			t.Errorf("down removed the data: %v", err)
		}
	}
	if v, code := c.status(); code != exitDegraded || v.pid("mds1") != 0 {
		t.Errorf("exit code %d, %+v: it is down", code, v)
	}
}

var _ = tier.Add(TestQemuUsesAVolumeOfACluster, tier.Quick)

// TestQemuUsesAVolumeOfACluster lets a program that is not ours read and write.
func TestQemuUsesAVolumeOfACluster(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-io")
	c := clusterUp(t)
	g := c.serve()
	g.must("volume", "create", "disk", "--size", "64M")
	_, socket, _ := strings.Cut(g.address("nbd"), ":")
	uri := "nbd+unix:///disk?socket=" + socket
	for _, commands := range [][]string{
		{"write -P 0xa5 1M 3M", "write -z 2M 64k", "flush"},
		{"read -P 0xa5 1M 1M", "read -P 0 2M 64k", "read -P 0xa5 2112k 64k", "read -P 0 0 1M"},
	} {
		args := []string{"-f", "raw"}
		for _, command := range commands {
			args = append(args, "-c", command)
		}
		out, err := exec.Command("qemu-io", append(args, uri)...).CombinedOutput()
		if err != nil || bytes.Contains(out, []byte("failed")) {
			t.Errorf("%v: %v\n%s", commands, err, out)
		}
	}
	du := mustJSON[volumeJSON](g, "volume", "info", "disk")
	if du.AllocatedBytes < 3<<20 || du.AllocatedBytes > 16<<20 {
		t.Errorf("%d bytes allocated for 3 MiB written", du.AllocatedBytes)
	}
}

// TestSecondGatewayMayTakeAVolumeOver: clients of the second one read what those of the
// first one write, until they write themselves; a third one takes the volume as it opens
// it, if told so. Who had it before is refused everything.
func TestSecondGatewayMayTakeAVolumeOver(t *testing.T) {
	t.Parallel()
	c := clusterUp(t)
	first := c.serve("--owner", "first")
	first.must("volume", "create", "pg", "--size", "8M")
	conn := first.open("pg")
	ctx := context.Background()
	mine := bytes.Repeat([]byte{1}, 4096)
	must(t, conn.Write(ctx, mine, 0, 0))
	polite := c.serve("--owner", "second")
	target := polite.open("pg")
	got := make([]byte, 4096)
	if err := errors.Join(target.Read(ctx, got, 0, 0), target.Flush(ctx)); err != nil || !bytes.Equal(got, mine) {
		t.Errorf("in standby the volume holds %d.. (%v), want what its owner wrote", got[0], err)
	}
	status := mustJSON[struct{ Exports []exportJSON }](polite, "status")
	if len(status.Exports) != 1 || !status.Exports[0].Standby || status.Exports[0].HeldBy != "first" {
		t.Errorf("status of the second gateway: %+v", status)
	}
	if err := conn.Write(ctx, mine, 4096, 0); err != nil {
		t.Errorf("the owner cannot write while another gateway has the volume in standby: %v", err)
	}
	theirs := bytes.Repeat([]byte{2}, 4096)
	must(t, target.Write(ctx, theirs, 0, 0))
	if err := conn.Write(ctx, mine, 0, 0); err == nil {
		t.Error("the first gateway still writes")
	}
	first.awaitLog("another gateway has taken the volume over")
	polite.awaitLog("taken_from=first")

	rude := c.serve("--owner", "third", "--take-over")
	theirs = bytes.Repeat([]byte{3}, 4096)
	other := rude.open("pg")
	must(t, other.Write(ctx, theirs, 0, 0))
	if err := target.Write(ctx, mine, 0, 0); err == nil {
		t.Error("the second gateway still writes")
	}
	if o := first.cli("health"); o.code != exitDegraded || !strings.Contains(o.stdout, "lost") {
		t.Errorf("health of the first gateway: exit code %d, %s", o.code, o.stdout)
	}
	if err := other.Read(ctx, got, 0, 0); err != nil || !bytes.Equal(got, theirs) {
		t.Errorf("the volume holds %d.. (%v), want what the new owner wrote", got[0], err)
	}
}

type exportJSON struct {
	Name    string `json:"name"`
	Standby bool   `json:"standby"`
	HeldBy  string `json:"held_by"`
	Clients []struct {
		Address string `json:"address"`
	} `json:"clients"`
}

// TestServerThatHangsCanBeStopped: SIGTERM alone would wait for ever.
func TestServerThatHangsCanBeStopped(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	v := c.awaitHealthy()
	must(t, syscall.Kill(v.pid("cs1"), syscall.SIGSTOP))
	c.must("cluster", "stop", "cs1")
	if v, _ := c.status(); v.pid("cs1") != 0 {
		t.Errorf("cs1 still runs: %+v", v)
	}
}

// TestServersByHandAsOnManyMachines runs each role by its own command.
func TestServersByHandAsOnManyMachines(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	mds := launch(t, nil, "mds", "--data-dir", filepath.Join(dir, "mds"), "--listen", "127.0.0.1:0",
		"--min-servers", "1", "--replicas", "1", "--copysets", "1")
	address := mds.address("mds")
	chunkserver := launch(t, nil, "chunkserver", "--data-dir", filepath.Join(dir, "cs"), "--mds", address,
		"--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0", "--zone", "rack-7")
	chunkserver.awaitLog("listening chunkserver ")
	ask := &cluster{&playground.Cluster{Dir: filepath.Join(dir, "none")}, t}
	for deadline := time.Now().Add(testTimeout); ask.cli("cluster", "status", "--mds", address).code != 0; {
		if time.Now().After(deadline) {
			t.Fatal(ask.cli("cluster", "status", "--mds", address).stderr)
		}
	}
	var list []struct{ ID, Zone string }
	if err := json.Unmarshal([]byte(ask.must("chunkserver", "list", "-o", "json", "--mds", address)), &list); err != nil ||
		len(list) != 1 || list[0].Zone != "rack-7" {
		t.Errorf("chunkserver list: %+v, %v", list, err)
	}
	g := serve(t, nil, "--mds", address, "--nbd-listen", "tcp:127.0.0.1:0")
	g.must("volume", "create", "pg", "--size", "8M")
	conn := g.open("pg")
	must(t, conn.Write(context.Background(), make([]byte, 4096), 0, 0))
	if o := ask.cli("chunkserver", "retire", "cs9", "--mds", address); o.code != exitNotFound {
		t.Errorf("exit code %d, want %d: %s", o.code, exitNotFound, o.stderr)
	}
	if o := ask.cli("leader", "transfer", "--copyset", "9", "--mds", address); o.code != exitNotFound {
		t.Errorf("exit code %d, want %d: %s", o.code, exitNotFound, o.stderr)
	}
	g.stop()
	chunkserver.stop()
	mds.stop()
}

// TestNewChunkserverWaitsForItsMDS, and lets itself be stopped meanwhile.
func TestNewChunkserverWaitsForItsMDS(t *testing.T) {
	t.Parallel()
	c := launch(t, nil, "chunkserver", "--data-dir", filepath.Join(t.TempDir(), "cs"), "--mds", deadAddress(t),
		"--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0")
	c.awaitLog("waiting for the MDS")
	c.stop()
}

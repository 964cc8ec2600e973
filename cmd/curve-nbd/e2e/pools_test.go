//go:build !quick

package e2e

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// poolDisk is a chunkserver of the pool "bulk", through its restarts.
type poolDisk struct {
	*gateway
	args []string
}

// addBulkPool creates the pool "bulk" with a replica in each directory.
func (c *cluster) addBulkPool(dirs ...string) (disks []*poolDisk) {
	c.must("pool", "create", "bulk", "--failure-domain", "disk", "--replicas", itoa(len(dirs)))
	for _, dir := range dirs {
		d := &poolDisk{args: append(c.chunkserverArgs(dir), "--no-aio")} // strace cannot delay asynchronous writes
		d.gateway = launch(c.t, nil, append(slices.Clone(d.args), "--pool", "bulk")...)
		d.address("chunkserver")
		disks = append(disks, d)
	}
	c.awaitBulkPool()
	return disks
}

func (c *cluster) chunkserverArgs(dir string) []string {
	mds, _, err := c.Servers()
	must(c.t, err)
	return []string{
		"chunkserver", "--data-dir", dir, "--mds", mds[0].Address, "--listen", freeAddress(c.t), "--peer-listen", freeAddress(c.t),
		"--reserve", "64M",
	}
}

func (c *cluster) awaitBulkPool() {
	c.await("the pool serves", func(v clusterJSON) bool {
		sum := v.In("bulk").Summary()
		return sum.Healthy > 0 && sum == topology.Summary{Healthy: sum.Healthy}
	})
}

// restart kills the chunkserver, and starts it again without naming its pool, perhaps under another program.
func (d *poolDisk) restart(under ...string) {
	d.killAndWait()
	line := slices.Concat(under, []string{program}, d.args)
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Env, cmd.SysProcAttr = cleanEnv(), &syscall.SysProcAttr{Setsid: true}
	d.gateway = start(d.t, cmd)
	d.address("chunkserver")
}

func (g *gateway) wantInPool(pool string, volumes ...string) {
	g.t.Helper()
	for _, name := range volumes {
		if v := mustJSON[api.Volume](g, "volume", "info", name); v.Pool != pool || v.MovingFrom != "" {
			g.t.Errorf("%s is in pool %q, moving from %q; want it in %q", name, v.Pool, v.MovingFrom, pool)
		}
	}
}

// chunksIn counts the chunks that the MDS has allocated in a pool.
func (c *cluster) chunksIn(pool string) (n int64) {
	v, _ := c.status()
	for _, copyset := range v.In(pool).Copysets {
		n += copyset.Chunks
	}
	return n
}

func TestLifeOfAPool(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1", "--copysets", "2")
	g, other := c.serve(), c.serve()
	wantExit(t, g.cli("volume", "create", "v", "2G", "--pool", "bulk"), exitNotFound, "pool create")
	wantExit(t, cli(t, nil, append(c.chunkserverArgs(t.TempDir()), "--pool", "bulk")...), exitNotFound, "pool create")
	wantExit(t, serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "127.0.0.1:0").cli("volume", "create", "v", "2G", "--pool", "bulk"), exitFailure, "only a curve-nbd cluster")
	disk := c.addBulkPool(t.TempDir())[0]

	g.must("volume", "create", "v", "2G")
	writer := marked{g.open("v"), t}
	writer.write(0, 1)
	writer.write(1<<30, 2)
	reader := marked{other.open("v"), t}
	reader.want(0, 1)
	other.must("volume", "move", "v", "--pool", "bulk")
	writer.write(0, 3)
	reader.want(0, 3)
	reader.want(1<<30, 2)
	if n := c.chunksIn("default"); n != 0 {
		t.Errorf("the move has left %d chunks", n)
	}

	place, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(image, []byte("data"), 0o600))
	g.mustAll("volume move v --pool bulk", "volume snapshot create v@s", "volume clone v@s near", "volume clone v@s far --pool default --full",
		"volume copy near copy", "volume copy far copy2 --pool bulk", "volume import "+image+" imported --pool bulk",
		"backup create v@s --to "+place, "backup restore "+place+" v/latest restored", "backup restore "+place+" v/latest restored2 --pool bulk",
		"backup restore "+place+" v/latest lazy --lazy --pool bulk")
	g.wantInPool("bulk", "v", "near", "copy", "copy2", "imported", "restored2", "lazy")
	g.wantInPool("", "far", "restored")
	marked{g.open("copy2"), t}.want(0, 3)
	near := marked{other.open("near"), t}
	g.must("volume", "move", "v", "--pool", "default")
	near.want(0, 3)
	g.must("volume", "move", "v", "--pool", "bulk")
	wantExit(t, c.cli("pool", "rm", "bulk"), exitBusy, "volume move")
	space := mustJSON[struct{ Pools []map[string]any }](g, "df")
	if len(space.Pools) != 2 || space.Pools[0]["promised_bytes"] != float64(4<<30) || space.Pools[1]["name"] != "bulk" {
		t.Errorf("df has the pools %v", space.Pools)
	}
	classNamesThePool(t, c, newProvisioner(g))

	disk.killAndWait()
	wantExit(t, cli(t, nil, append(disk.args, "--pool", "default")...), exitUsage, "is in pool bulk")
	g.eventually("no problem names the pool", func() bool {
		return strings.Contains(g.cli("health").stdout+c.cli("cluster", "status").stdout, "in pool bulk")
	})
}

func classNamesThePool(t *testing.T, c *cluster, p provisioner) {
	c.must("pool", "create", "empty")
	for _, pool := range []string{"bulk", "empty", "unknown"} {
		claim := claimOf(pool, 1<<30)
		claim.Parameters = map[string]string{"pool": pool}
		free, err := p.GetCapacity(t.Context(), &csi.GetCapacityRequest{Parameters: claim.Parameters})
		must(t, err)
		if (free.AvailableCapacity > 0) != (pool == "bulk") {
			t.Errorf("pool %s has %d bytes free", pool, free.AvailableCapacity)
		}
		made, err := p.CreateVolume(t.Context(), claim)
		if pool != "bulk" {
			wantCode(t, err, codes.InvalidArgument, pool)
			continue
		}
		must(t, err)
		p.wantInPool("bulk", made.Volume.VolumeId)
		p.wantInPool("", p.create("clone", made.Volume.VolumeId))
	}
	c.must("pool", "rm", "empty")
}

func TestMetadataFromBeforeAPoolGetItBack(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "2")
	g := c.serve()
	g.mustAll("volume create open 1G", "volume create closed 1G")
	open := marked{g.open("open"), t}
	open.write(0, 1)
	g.brieflyOpen("closed", func(v marked) { v.write(0, 2) })
	backup, dir := filepath.Join(t.TempDir(), "today.backup"), c.Path("mds1")
	c.must("mds", "backup", backup)
	c.addBulkPool(t.TempDir())
	g.mustAll("volume move closed --pool bulk", "volume create new 1G --pool bulk")
	marked{g.open("new"), t}.write(0, 3)
	pools := c.must("pool", "list", "-o", "json")

	g.must("volume", "move", "open", "--pool", "bulk") // last, so that the MDS is gone before the next renewal
	c.kill("mds1")
	must(t, os.RemoveAll(dir))
	c.must("mds", "restore", backup, "--data-dir", dir)
	c.must("cluster", "start", "mds1")
	c.awaitBulkPool()
	wantExit(t, c.cli("mds", "accept-restore", "--yes"), exitBusy, "which is kept: closed.")
	var status struct{ Problems []problem.Problem }
	must(t, json.Unmarshal([]byte(c.cli("cluster", "status", "-o", "json").stdout), &status))
	testkit.ExpectProblem(t, status.Problems, problem.VolumeIncomplete, "closed")
	if o := g.cli("volume", "export", "closed", filepath.Join(t.TempDir(), "image")); o.code == 0 {
		t.Error("a volume can be read whose chunks the metadata do not know")
	}
	g.eventually("the volume stays open", func() bool { return g.cli("volume", "rm", "closed").code == 0 })
	c.must("mds", "accept-restore", "--yes")
	g.wantInPool("bulk", "open", "new")
	reader := c.serve()
	marked{reader.open("open"), t}.want(0, 1)
	marked{reader.open("new"), t}.want(0, 3)
	definitions := func(list string) (all []topology.Pool) {
		must(t, json.Unmarshal([]byte(list), &all))
		return all
	}
	if now := c.must("pool", "list", "-o", "json"); !slices.Equal(definitions(now), definitions(pools)) {
		t.Errorf("the pools were %s, and are %s", pools, now)
	}
}

func TestClusterWhoseDisksAreAllInANamedPool(t *testing.T) {
	t.Parallel()
	first := newBox(t, "127.38.9.1")
	first.request.Pool = "fast"
	must(t, first.run(first.Init(t.Context(), first.request)))
	for _, address := range []string{"127.38.9.2", "127.38.9.3"} {
		wantExit(t, cli(t, first.env(), "volume", "create", "v", "1G", "--pool", "fast"), exitUsage, "machine")
		b := newBox(t, address)
		b.request.Pool = "fast"
		must(t, b.run(b.join(first)))
	}
	waitFor(t, "the cluster is healthy", func() bool {
		return strings.Contains(first.says("copyset list -o json"), `"fast"`) && cli(t, first.env(), "cluster", "status").code == 0
	})
	must(t, os.WriteFile(first.Root+"/image", []byte("data"), 0o600))
	first.says("volume import " + first.Root + "/image v --pool fast")
	wantExit(t, cli(t, first.env(), "volume", "create", "w", "1G"), exitUsage, "pool default")
}

func TestOneMachineGrowsToThreeAndIsSwitchedOff(t *testing.T) {
	t.Parallel()
	first := newBox(t, "127.38.19.1")
	first.request.Replicas = 1
	must(t, first.run(first.Init(t.Context(), first.request)))
	status := func() string { return cli(t, first.env(), "cluster", "status").stdout }
	waitFor(t, "the cluster warns", func() bool { return strings.Contains(status(), "no redundancy") })
	wantExit(t, cli(t, first.env(), "pool", "set", "default", "--replicas", "3"), exitUsage, "as many machines")
	first.says("volume create v 1G")
	const chunks, chunkSize = 64, 16 << 20
	v, round := marked{first.units["curve-nbd.service"].open("v"), t}, byte(0)
	rewrite := func() {
		for i := range uint64(chunks) {
			v.want(i*chunkSize, round)
			v.write(i*chunkSize, round+1)
		}
		round++
	}
	var last *box
	for _, address := range []string{"127.38.19.2", "127.38.19.3"} {
		rewrite()
		last = newBox(t, address)
		must(t, last.run(last.join(first)))
	}
	first.says("pool set default --replicas 3")
	poll.Wait{Limit: 5 * time.Minute, Every: 200 * time.Millisecond}.Until(t, "all copysets have three replicas", func() bool {
		rewrite()
		return !strings.Contains(status(), "is changing")
	})
	for _, server := range first.units {
		server.killAndWait()
	}
	v = marked{last.units["curve-nbd.service"].open("v"), t}
	rewrite()
}

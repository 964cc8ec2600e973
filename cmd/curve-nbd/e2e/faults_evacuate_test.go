//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// patientURI returns that of a QEMU in front of a volume, which waits for a gateway that restarts.
func (g *gateway) patientURI(volume string) string {
	socket := socketDir(g.t) + "/s"
	startQemu(g.t, "qemu-storage-daemon", "--pidfile",
		"--blockdev", fmt.Sprintf("nbd,node-name=v,server.type=unix,server.path=%s,export=%s,reconnect-delay=120", g.unixExport(volume).Address, volume),
		"--nbd-server", "addr.type=unix,addr.path="+socket, "--export", "nbd,id=v,node-name=v,name=,writable=on")
	return "nbd+unix:///?socket=" + socket
}

var _ = tier.Add(TestVolumeInUseLeavesItsPoolWithSnapshotsClonesAndBackups, tier.Faults)

func TestVolumeInUseLeavesItsPoolWithSnapshotsClonesAndBackups(t *testing.T) {
	parallelInShortForm(t)
	need.Tools(t, "fio", "nbdcopy")
	if longFaults {
		t.Setenv("TMPDIR", "/var/tmp") // Six replicas and the backups take 20 GB, which is too much for /dev/shm.
	}
	size, place := inForm[int64](256<<20, 2<<30), t.TempDir()
	c := clusterUp(t, "--copysets", "3")
	disks, g := c.addBulkPool(t.TempDir(), t.TempDir(), t.TempDir()), c.serve()
	g.mustAll(fmt.Sprint("volume create v --pool bulk --segment-size ", size/8, " --size ", size))
	writeLatencies(t, g.fioOn("v", "--rw=write", "--bs=1m", "--iodepth=4", "--do_verify=0"))
	chunks := c.chunksIn("bulk")
	g.addHistory(inForm(4, 20), size)
	g.mustAll("volume move c0 --pool default", "volume move c1 --pool default", "backup target add nas "+place,
		"backup create v --to nas", "volume schedule set v --every 1m --keep-last 9 --to nas")
	checksums := func() (all []string) {
		snapshots := mustJSON[[]api.Volume](g, "volume", "snapshot", "list", "v")[:inForm(4, 20)]
		for _, s := range append(snapshots, api.Volume{Name: "c0"}, api.Volume{Name: "c1"}) {
			o := runTool(t, "bash", "-o", "pipefail", "-c", `nbdcopy "$0" - | cksum`, "nbd+unix:///"+s.Name+"?socket="+g.unixExport("").Address)
			wantExit(t, o, 0, "")
			all = append(all, s.Name+s.CreatedAt+o.stdout)
		}
		return all
	}
	before := checksums()

	// The clones read what the volume had, while that is overwritten.
	moving, moved := context.WithCancel(t.Context())
	var load errgroup.Group
	for _, name := range []string{"v", "c0", "c1"} {
		uri, first := "--uri="+g.patientURI(name), g
		load.Go(func() error {
			for moving.Err() == nil {
				fio := first.fioOn(name, uri, "--rw=read", "--bs=1m", "--size=32m", "--rate=16m")
				if name == "v" {
					fio = first.steadyWrites(name, 3*time.Second, uri)
				}
				if said, err := fio.CombinedOutput(); err != nil {
					return fmt.Errorf("%s: %w: %s", name, err, said)
				}
			}
			return nil
		})
	}
	id := g.startTask("volume move v --pool default")
	for i, kill := range []func(){
		func() { g.killAndWait(); g = g.serveAgain() },
		func() { c.kill("mds1"); c.must("cluster", "start", "mds1") },
		func() { disks[0].restart() },
		func() { c.kill("cs1"); c.must("cluster", "start", "cs1") },
	} {
		g.eventually("the move stands still", func() bool { return c.chunksIn("default") >= chunks*int64(i+1)/5 })
		kill()
	}
	g.must("task", "wait", id)
	moved()
	must(t, load.Wait())

	for i := range disks {
		name := fmt.Sprint("cs", 4+i)
		g.eventually("the chunkserver is not retired", func() bool { return c.cli("chunkserver", "retire", name, "--yes").code == 0 })
	}
	g.eventually("the pool keeps its copysets", func() bool { return strings.Count(c.must("chunkserver", "list"), "retired") == len(disks) })
	for _, d := range disks {
		d.killAndWait()
	}
	for i := range disks {
		g.eventually("the chunkserver stays", func() bool { return c.cli("chunkserver", "forget", fmt.Sprint("cs", 4+i)).code == 0 })
	}
	c.must("pool", "rm", "bulk")
	if !slices.Equal(checksums(), before) {
		t.Error("a snapshot or a clone has changed")
	}
	g.mustAll("volume schedule rm v --to nas")
	g.eventually("no backup can be made", func() bool { return g.cli("backup", "create", "v", "--to", "nas").code == 0 })
	var added int64
	for _, b := range mustJSON[[]api.Backup](g, "backup", "list", "nas") {
		added += b.AddedBytes
	}
	t.Logf("all backups have %d MiB", added>>20)
	if added > size*3/2 {
		t.Error("a backup after the move is a full one")
	}
}

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// marked writes and reads blocks that are filled with one byte.
type marked struct {
	*client.Conn
	t *testing.T
}

func (m marked) write(off uint64, b byte) {
	m.t.Helper()
	if err := m.Write(context.Background(), bytes.Repeat([]byte{b}, 4096), off, 0); err != nil {
		m.t.Fatalf("write at %d: %v", off, err)
	}
}

func (m marked) want(off uint64, b byte) {
	m.t.Helper()
	got := make([]byte, 4096)
	if err := m.Read(context.Background(), got, off, 0); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{b}, 4096)) {
		m.t.Errorf("at %d is %d.. (%v), want %d", off, got[0], err, b)
	}
}

// brieflyOpen opens a volume for do, and returns when nobody has it open any more.
func (g *gateway) brieflyOpen(volume string, do func(marked)) {
	g.t.Helper()
	conn := g.open(volume)
	do(marked{conn, g.t})
	conn.Close()
	g.eventually("the volume is closed", func() bool { return !strings.Contains(g.must("status", "-o", "json"), `"`+volume+`"`) })
}

var _ = tier.Add(TestMetadataComeBackFromABackup, tier.Faults)

// TestMetadataComeBackFromABackup loses the only MDS with its disk, under load, and goes on from a
// backup. Nothing that a gateway has open is lost, and what nobody knows any more is kept.
func TestMetadataComeBackFromABackup(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "3")
	c.awaitHealthy()
	g := c.serve("--owner", "first")
	g.must("volume", "create", "pg", "--size", "4G")
	g.must("volume", "create", "again", "--size", "4G")
	g.brieflyOpen("again", func(v marked) { v.write(0, 5) })
	g.must("volume", "create", "draft", "--size", "1G")
	g.must("volume", "create", "purged", "--size", "1G")
	g.brieflyOpen("purged", func(v marked) { v.write(0, 5) })
	pg := marked{g.open("pg"), t}
	pg.write(0, 1)
	load := g.startLoad("busy")
	load.progress(100)
	backup, dir := filepath.Join(t.TempDir(), "today.backup"), c.Path("mds1")
	c.must("mds", "backup", backup)
	if o := c.cli("mds", "backup", backup); o.code != exitExists {
		t.Errorf("a second backup of that name: exit code %d: %s", o.code, o.stderr)
	}
	pg.write(1<<30, 2) // in a new segment
	g.brieflyOpen("again", func(v marked) {
		v.write(0, 6)
		v.write(1<<30, 7) // in a new segment, of which nobody will tell the MDS
	})
	g.must("volume", "create", "late", "--size", "1G")
	g.brieflyOpen("late", func(v marked) { v.write(0, 3) })
	g.must("volume", "rm", "--purge", "purged")
	g.must("volume", "rename", "draft", "final")
	marked{g.open("final"), t}.write(0, 8)
	g.must("volume", "create", "fresh", "--size", "4G")
	fresh := marked{g.open("fresh"), t}
	fresh.write(0, 9)
	if o := c.cli("mds", "restore", backup, "--data-dir", filepath.Join(t.TempDir(), "new")); o.code != exitBusy || !strings.Contains(o.stderr, "--join") {
		t.Errorf("restore beside a living MDS: exit code %d: %s", o.code, o.stderr)
	}
	g.must("volume", "set", "busy", "--iops", "50") // other tests want the processors meanwhile
	time.Sleep(scaled(0, 2*time.Minute))            // the backup grows old
	g.must("volume", "set", "busy", "--iops", "0")

	c.kill("mds1")
	must(t, os.RemoveAll(dir))
	if o := c.cli("mds", "restore", backup, "--data-dir", dir); o.code != 0 || !strings.Contains(o.stderr, "volume allowed") {
		t.Fatalf("restore: exit code %d: %s", o.code, o.stderr)
	}
	c.must("cluster", "start", "mds1")
	g.awaitLog("knows again that the volume is open here")
	pg.want(0, 1)
	pg.want(1<<30, 2)
	pg.write(2<<30, 4)
	fresh.write(1<<30, 10)
	g.eventually("it has its new name", func() bool { return strings.Contains(g.must("volume", "list"), "final") })
	load.progress(100)

	newer := func(more ...string) (list []struct {
		Name, Fate string
		ID, Chunks int
	}) {
		t.Helper()
		text := c.must(append([]string{"mds", "accept-restore", "-o", "json"}, more...)...)
		if err := json.Unmarshal([]byte(text), &list); err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		return list
	}
	if v, code := c.status(); code != exitDegraded || !strings.Contains(strings.Join(v.Reasons, "\n"), "accept-restore") {
		t.Errorf("status: exit code %d, %v: want it to say what to do", code, v.Reasons)
	}
	part := marked{g.open("again"), t}
	part.want(0, 6)
	if err := part.Read(t.Context(), make([]byte, 4096), 1<<30, 0); err == nil {
		t.Error("what was written after the backup reads as something else")
	}
	part.Close()
	if o := g.cli("status"); o.code != exitDegraded || !strings.Contains(o.stderr, "accept-restore") {
		t.Errorf("the gateway's status: exit code %d, %s: want it to say what to do", o.code, o.stderr)
	}
	for range 2 { // the first one only looks
		if list := newer(); len(list) != 3 || list[2].Name != "purged" || list[2].Fate != "deleted" ||
			list[0].Name != "again" || list[1].Name != "" || list[0].Chunks != 1 || list[1].Chunks != 1 {
			t.Errorf("newer than the backup: %+v, want one chunk of again, one of a volume without a name, and the purged one", list)
		}
	}
	g.eventually("health names the volume", func() bool { return strings.Contains(g.cli("health", "-o", "json").stdout, "all data of volume again") })
	wantExit(t, c.cli("mds", "accept-restore", "--yes"), exitBusy, "which is kept: again, ")
	wantExit(t, c.cli("mds", "accept-restore", "--give-up", "again"), exitUsage, "--yes")
	newer("--yes", "--give-up", "again", "--give-up", itoa(newer()[1].ID))
	if list := newer(); len(list) != 0 {
		t.Errorf("after it was accepted there is %+v", list)
	}
	c.awaitHealthy()
	load.progress(100)
	load.end()

	g.stop()
	second := c.serve("--owner", "second")
	load.verify(second)
	whole := marked{second.open("again"), t}
	whole.want(0, 6) // though the metadata do not know its last open
	whole.want(1<<30, 0)
	again := marked{second.open("pg"), t}
	for i, b := range []byte{1, 2, 4, 0} {
		again.want(uint64(i)<<30, b)
	}
	marked{second.open("final"), t}.want(0, 8)
	fresh = marked{second.open("fresh"), t}
	fresh.want(0, 9)
	fresh.want(1<<30, 10)
	if list := second.must("volume", "list"); strings.Contains(list, "purged") || strings.Contains(list, "draft") {
		t.Errorf("old names are back:\n%s", list)
	}
}

func TestCommandsBlameTheChunkserversThatAreDown(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "1")
	c.awaitHealthy()
	backup := filepath.Join(t.TempDir(), "backup")
	c.must("mds", "backup", backup)
	says := func(want string, args ...string) {
		t.Helper()
		c.await("it says "+want, func(clusterJSON) bool {
			text := c.cli(append(args, "--timeout", "1s")...).stderr
			return strings.Contains(text, want) && strings.Count(text, "\n") == 1
		})
	}
	c.kill("cs3")
	says("cs3 does not answer", "leader", "transfer", "--copyset", "1", "--to", "cs3")
	c.kill("cs2")
	c.kill("mds1")
	must(t, os.RemoveAll(c.Path("mds1")))
	c.must("mds", "restore", backup, "--data-dir", c.Path("mds1"))
	c.must("cluster", "start", "mds1")
	says("start the chunkservers", "mds", "accept-restore")
}

func TestAHastyAcceptWaitsForTheGateways(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "1")
	g := c.serve()
	g.must("volume", "create", "pg", "--size", "4G")
	backup, dir := filepath.Join(t.TempDir(), "backup"), c.Path("mds1")
	c.must("mds", "backup", backup)
	pg := marked{g.open("pg"), t}
	pg.write(1<<30, 2)
	c.kill("mds1")
	must(t, os.RemoveAll(dir))
	c.must("mds", "restore", backup, "--data-dir", dir)
	g.standStill()
	defer time.AfterFunc(3*time.Second, func() { _ = g.cmd.Process.Signal(syscall.SIGCONT) }).Stop() // the fault itself
	c.must("cluster", "start", "mds1")
	c.must("mds", "accept-restore", "--yes")
	pg.want(1<<30, 2)
}

var _ = tier.Add(TestOldMetadataHideNoWritesToAFlattenedClone, tier.Faults)

// The source has data on one copyset only, so the flatten tells the others nothing.
func TestOldMetadataHideNoWritesToAFlattenedClone(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "3")
	c.awaitHealthy()
	g, data := c.serve(), seededRuns{0: 1}
	g.must("volume", "create", "v", "--size", "1G")
	data.write(g, "v")
	g.must("volume", "snapshot", "create", "v@image")
	g.must("volume", "clone", "v@image", "k")
	data.write(g, "k")
	g.awaitNoExports()
	backup, dir := filepath.Join(t.TempDir(), "today.backup"), c.Path("mds1")
	c.must("mds", "backup", backup)
	g.must("volume", "flatten", "k")
	g.awaitNoExports()
	for chunk := range uint64(6) {
		data[chunk<<24] = 2
	}
	data.write(g, "k")
	g.awaitNoExports()

	c.kill("mds1")
	must(t, os.RemoveAll(dir))
	c.must("mds", "restore", backup, "--data-dir", dir)
	c.must("cluster", "start", "mds1")
	data.check(g, "k")
}

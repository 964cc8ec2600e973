//go:build !quick

package e2e

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
)

// TestSnapshotIsAReadOnlyExport takes snapshots as users do, of a volume that a client writes.
func TestSnapshotIsAReadOnlyExport(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img", "nbdinfo", "nbdsh")
	t.Run("one machine", func(t *testing.T) {
		useSnapshot(t, serve(t, nil, "--data-dir", filepath.Join(t.TempDir(), "data"), "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock")))
	})
	t.Run("cluster", func(t *testing.T) {
		c := clusterUp(t, "--copysets", "3")
		g := c.serve()
		useSnapshot(t, g)
		loseClone(t, g, c.serve())
	})
}

func useSnapshot(t *testing.T, g *gateway) {
	ctx := t.Context()
	g.must("volume", "create", "db/pg", "--size", "64M")
	client := g.open("db/pg")
	old, fresh := bytes.Repeat([]byte("old."), 1<<18), bytes.Repeat([]byte("new!"), 1<<18)
	if err := client.Write(ctx, old, 16<<20-1<<19, 0); err != nil { // in two chunks
		t.Fatal(err)
	}
	made := mustJSON[[]volumeJSON](g, "volume", "snapshot", "create", "db/pg@monday")
	if len(made) != 1 || made[0].Name != "db/pg@monday" || made[0].SizeBytes != 64<<20 || made[0].State != "snapshot" {
		t.Errorf("made %+v", made)
	}
	must(t, client.Write(ctx, fresh, 16<<20-1<<19, 0))

	shown := g.open("db/pg@monday")
	got := make([]byte, len(old))
	if err := shown.Read(ctx, got, 16<<20-1<<19, 0); err != nil || !bytes.Equal(got, old) {
		t.Errorf("the snapshot does not show what was written before it (%v)", err)
	}
	if err := shown.Write(ctx, fresh[:4096], 0, 0); err == nil {
		t.Error("the snapshot can be written")
	}
	if o := g.cli("volume", "snapshot", "rm", "db/pg@monday"); o.code != exitBusy || !strings.Contains(o.stderr, "pid:") {
		t.Errorf("rm of an open snapshot: exit code %d, %s", o.code, o.stderr)
	}
	must(t, shown.Disconnect(ctx))

	// Tools read it by its name, and a copy of it is a volume.
	uri := "nbd+unix:///db/pg@monday?socket=" + strings.TrimPrefix(g.address("nbd"), "unix:")
	copied := filepath.Join(t.TempDir(), "monday.qcow2")
	tool(t, "", "qemu-img", "convert", "-O", "qcow2", uri, copied)
	tool(t, "", "qemu-img", "compare", "-f", "raw", "-F", "qcow2", uri, copied)
	g.must("volume", "copy", "db/pg@monday", "restored")
	tool(t, "", "qemu-img", "compare", "-f", "raw", "-F", "raw", uri, strings.Replace(uri, "db/pg@monday", "restored", 1))

	for _, c := range []struct {
		args string
		code int
	}{
		{"create db/pg@monday", 5}, {"create db/pg", 2}, {"create none@monday", exitNotFound}, {"rm db/pg@tuesday", exitNotFound},
	} {
		if o := g.cli(append([]string{"volume", "snapshot"}, strings.Fields(c.args)...)...); o.code != c.code {
			t.Errorf("snapshot %s: exit code %d, want %d: %s", c.args, o.code, c.code, o.stderr)
		}
	}
	g.eventually("the snapshot stays open", func() bool { return g.cli("volume", "snapshot", "rm", "db/pg@monday").code == 0 })
	if list := mustJSON[[]volumeJSON](g, "volume", "snapshot", "list"); len(list) != 0 {
		t.Errorf("after rm the list holds %+v", list)
	}
	if err := client.Read(ctx, got, 16<<20-1<<19, 0); err != nil || !bytes.Equal(got, fresh) {
		t.Errorf("the volume has lost what was written last (%v)", err)
	}
	useRollback(t, g)
	useClone(t, g)
}

func useRollback(t *testing.T, g *gateway) {
	g.must("volume", "create", "vm", "--size", "2G")
	offsets := []uint64{0, 8192, 32 << 20, 1 << 30} // the last two: a new chunk, a new segment
	g.brieflyOpen("vm", func(v marked) {
		v.write(0, 1)
		v.write(8192, 1)
		g.must("volume", "snapshot", "create", "vm@good")
		for _, off := range offsets[1:] {
			v.write(off, 2)
		}
		if o := g.cli("volume", "snapshot", "rollback", "vm@good"); o.code != exitBusy {
			t.Errorf("rollback of an open volume: exit code %d, %s", o.code, o.stderr)
		}
	})
	to := "vm@good"
	for _, want := range [][]byte{{1, 1, 0, 0}, {1, 2, 2, 2}} { // the second one undoes the first
		to = mustJSON[struct{ Kept string }](g, "volume", "snapshot", "rollback", to).Kept
		g.brieflyOpen("vm", func(v marked) {
			for i, off := range offsets {
				v.want(off, want[i])
			}
		})
	}
}

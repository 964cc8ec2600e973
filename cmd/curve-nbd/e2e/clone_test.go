//go:build !quick

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
)

// useClone goes on from useRollback, where vm@good has ones at 0 and at 8192.
func useClone(t *testing.T, g *gateway) {
	if v := mustJSON[api.Volume](g, "volume", "clone", "vm@good", "test"); v.Source != "vm@good" || v.SizeBytes != 2<<30 {
		t.Errorf("the clone is %+v", v)
	}
	g.must("volume", "clone", "test", "full", "--full")
	g.brieflyOpen("full", func(v marked) { v.want(8192, 1) })
	if used := mustJSON[volumeJSON](g, "volume", "du", "test").AllocatedBytes; used != 0 {
		t.Errorf("a new clone takes %d bytes", used)
	}
	for args, code := range map[string]int{
		"clone vm@good test": 5, "clone vm@none other": exitNotFound, "clone other vm@good": 2,
		"flatten vm@good": 2, "snapshot diff vm@good full": 2,
	} {
		if o := g.cli(append([]string{"volume"}, strings.Fields(args)...)...); o.code != code {
			t.Errorf("%s: exit code %d, want %d: %s", args, o.code, code, o.stderr)
		}
	}
	useDirtyBitmaps(t, g)
}

// useDirtyBitmaps: libnbd and the command list exactly the blocks that were changed.
func useDirtyBitmaps(t *testing.T, g *gateway) {
	conn, ctx := g.open("test"), t.Context()
	defer conn.Close()
	write := func(off uint64, n int) error { return conn.Write(ctx, bytes.Repeat([]byte{3}, n), off, 0) }
	err := write(1<<20, 4096)
	g.must("volume", "snapshot", "create", "test@monday")
	err = errors.Join(err, conn.Trim(ctx, 8192, 4096, 0), write(16<<20-1, 2), write(1<<30, 512))
	g.must("volume", "snapshot", "create", "test@tuesday")
	must(t, errors.Join(err, write(1<<30+8192, 4096)))
	all := []api.Range{{Offset: 8192, Length: 4096}, {Offset: 16<<20 - 4096, Length: 8192}, {Offset: 1 << 30, Length: 4096}, {Offset: 1<<30 + 8192, Length: 4096}}
	uri := func(export string) string {
		return "nbd+unix:///" + export + "?socket=" + strings.TrimPrefix(g.address("nbd"), "unix:")
	}
	for export, want := range map[string][]api.Range{"test@tuesday": all[:3], "test": all} {
		var dirty []api.Range
		for line := range strings.Lines(tool(t, "", "nbdinfo", "--map=qemu:dirty-bitmap:monday", uri(export))) {
			r, state := api.Range{}, 0
			if _, err := fmt.Sscan(line, &r.Offset, &r.Length, &state); err != nil || state != 0 {
				dirty = append(dirty, r)
			}
		}
		diff := mustJSON[api.Diff](g, "volume", "snapshot", "diff", "test@monday", export)
		if !slices.Equal(dirty, want) || !slices.Equal(diff.Ranges, want) {
			t.Errorf("%s has the dirty ranges %v and the diff %v, want %v", export, dirty, diff.Ranges, want)
		}
	}
	if said := tool(t, "", "nbdinfo", "--no-content", uri("test@tuesday")); !strings.Contains(said, "bitmap:monday") || strings.Contains(said, "bitmap:tuesday") {
		t.Errorf("a snapshot must offer the bitmaps of earlier ones:\n%s", said)
	}
	if got := tool(t, "", "/usr/bin/python3", "-c", severalContexts, uri("test")); got != "0 0 0 3 1 0 " {
		t.Errorf("three contexts at once have the states %q", got)
	}
}

// severalContexts asks for the state of a block that is as it was, and of the trimmed one.
const severalContexts = `import nbd, sys
h = nbd.NBD()
for name in "base:allocation", "qemu:dirty-bitmap:monday", "qemu:dirty-bitmap:tuesday":
    h.add_meta_context(name)
h.connect_uri(sys.argv[1])
for offset, flags in (0, 0), (8192, nbd.CMD_FLAG_REQ_ONE):
    h.block_status(1 << 20, offset, lambda name, at, extents, err: print(extents[1], end=" "), flags)
`

// loseClone: a gateway that has lost a clone must not answer from the source, which would still serve it. Until it
// has noticed the loss, its sole writer may read its own last state.
func loseClone(t *testing.T, old, next *gateway) {
	old.must("volume", "clone", "vm@good", "moving")
	before := marked{old.open("moving"), t}
	before.write(0, 4)
	before.want(8192, 1)
	marked{next.open("moving"), t}.write(8192, 5)
	got := make([]byte, 4096)
	if before.Read(t.Context(), got, 8192, 0) == nil && got[0] != 1 {
		t.Errorf("the former owner reads %d, which it has never had", got[0])
	}
	if before.Write(t.Context(), got, 0, 0) == nil {
		t.Error("the former owner writes")
	}
	if before.Read(t.Context(), got, 8192, 0) == nil {
		t.Errorf("the former owner reads %d", got[0])
	}
}

func TestSnapshotIsAReadOnlyUnitThatStays(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "tcp:127.0.0.1:0")
	g.must("volume", "create", "pg", "--size", "8M")
	g.must("volume", "snapshot", "create", "pg@a")
	g.must("target", "create", vm1)
	if shown := g.must("lun", "add", vm1, "pg@a"); !strings.Contains(shown, "8MiB") || !strings.Contains(shown, "read-only") {
		t.Error(shown)
	}
	if o := g.cli("volume", "snapshot", "rm", "pg@a"); o.code != exitBusy {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
}

package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// marker is in all data that must not reach a disk as it is.
const marker = "PLAINTEXT-MARKER"

// markedData covers whole chunks, and ends within a sector.
var markedData = bytes.Repeat([]byte(marker), 100_001)

func (g *gateway) writeMarked(volume string, off uint64) {
	g.t.Helper()
	conn := g.open(volume)
	must(g.t, conn.Write(g.t.Context(), markedData, off, 0))
	must(g.t, conn.Disconnect(g.t.Context()))
}

func (g *gateway) wantMarked(volume string, off uint64) {
	g.t.Helper()
	conn, got := g.open(volume), make([]byte, len(markedData))
	if err := conn.Read(g.t.Context(), got, off, 0); err != nil || !bytes.Equal(got, markedData) {
		g.t.Errorf("%s has other data at %d, or the error %v", volume, off, err)
	}
	must(g.t, conn.Disconnect(g.t.Context()))
}

func wantSaid(t *testing.T, o outcome, code int, text string) {
	t.Helper()
	if o.code != code || !strings.Contains(o.stdout+o.stderr, text) {
		t.Errorf("exit code %d, want %d and %q:\n%s%s", o.code, code, text, o.stdout, o.stderr)
	}
}

var _ = tier.Add(TestDirectoryKeepsItsEncryptedVolumesThroughTheLossOfItsKey, tier.Quick)

func TestDirectoryKeepsItsEncryptedVolumesThroughTheLossOfItsKey(t *testing.T) {
	t.Parallel()
	dir, keys := t.TempDir(), t.TempDir()
	storeKey, first, second := filepath.Join(keys, "store"), filepath.Join(keys, "first"), filepath.Join(keys, "second")
	flags := []string{"--data-dir", dir, "--store-key", storeKey, "--nbd-listen", "unix:" + socketDir(t) + "/nbd"}
	g := serve(t, nil, flags...)
	wantSaid(t, g.cli("volume", "create", "v", "8M", "--encrypt"), exitUsage, "key export")
	g.must("key", "export", first)
	wantSaid(t, g.cli("key", "rotate", first), exitExists, "name a new file")
	g.must("volume", "create", "v", "8M", "--encrypt")
	g.writeMarked("v", 7)
	g.must("volume", "copy", "v", "copy")
	g.must("key", "rotate", second)

	place := t.TempDir()
	wantSaid(t, g.cli("backup", "create", "v", "--to", place), exitUsage, "--plaintext")
	g.must("backup", "target", "add", "open", place)
	wantSaid(t, g.cli("volume", "schedule", "set", "v", "--to", "open", "--every", "1h", "--keep-last", "1"), exitUsage, "--plaintext")
	g.must("backup", "target", "add", "open", place, "--plaintext")
	g.must("backup", "create", "v", "--to", "open")
	g.must("backup", "restore", place, "v/latest", "restored")

	g.must("volume", "create", "old", "8M")
	g.brieflyOpen("old", func(m marked) { m.write(4<<20, 1) })
	wantSaid(t, g.cli("volume", "clone", "old", "new", "--encrypt", "--full"), 0, "plain data remains in the volume old")
	g.must("volume", "rm", "old", "--purge", "--yes")
	g.writeMarked("new", 0)
	g.brieflyOpen("new", func(m marked) { m.want(4<<20, 1) })
	if !mustJSON[api.Volume](g, "volume", "info", "copy").Encrypted {
		t.Error("the copy is plain")
	}
	wantSaid(t, g.cli("volume", "list"), 0, "ENCRYPTED")
	wantSaid(t, g.cli("serve", "--replace", "--data-dir", dir, "--store-key", first), exitUsage, "the running gateway goes on")
	g.stop()
	if found := testkit.FilesWith(dir, marker, "CURVE STORE KEY"); len(found) > 0 {
		t.Errorf("plain data or the key is in %q", found)
	}

	library, err := vdisk.OpenDir(dir, vdisk.Options{StoreKey: second})
	must(t, err)
	disk, err := library.Open(t.Context(), "copy")
	must(t, err)
	got := make([]byte, len(markedData))
	if _, err := disk.ReadAt(got, 7); err != nil || !bytes.Equal(got, markedData) {
		t.Errorf("the library reads other data, or the error %v", err)
	}
	must(t, library.Close())

	must(t, os.Rename(first, storeKey)) // the key from before the rotation
	control := g.control
	g = launch(t, nil, append([]string{"serve", "--control", control}, flags...)...)
	g.control = control
	g.eventually("health names no closed volume", func() bool { return strings.Contains(g.cli("health").stdout, "volume-key-missing") })
	wantSaid(t, g.cli("volume", "export", "v", filepath.Join(t.TempDir(), "image")), exitBusy, "the store key is missing")
	if closed := mustJSON[backend.KeyStatus](g, "key", "status").Closed; len(closed) != 4 {
		t.Errorf("the closed volumes are %q", closed)
	}
	must(t, os.Rename(second, storeKey))
	g.eventually("the problem stays", func() bool { return g.cli("health").code == 0 })
	g.wantMarked("v", 7)
}

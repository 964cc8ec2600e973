//go:build !quick

package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// randomVolume is a volume of random content, with holes.
type randomVolume struct {
	backend.VolumeSpec
	content []byte
}

func newRandomVolume(r *rand.Rand, i int) *randomVolume {
	v := &randomVolume{VolumeSpec: backend.VolumeSpec{Name: fmt.Sprintf("pool%d/v%d", i%3, i), Size: 512 * (1 + r.Int64N(6<<10))}}
	if i%10 != 0 { // others have the usual geometry
		v.Geometry = backend.Geometry{ChunkSize: 512 << 10, SegmentSize: 1 << 20}
	}
	v.content = make([]byte, v.Size)
	for off := int64(0); off < v.Size; off += 256 << 10 {
		if piece := v.content[off:min(off+256<<10, v.Size)]; r.IntN(4) > 0 {
			for i := range piece {
				piece[i] = byte(r.Uint32())
			}
		}
	}
	return v
}

// fill writes all but the holes.
func (v *randomVolume) fill(g *gateway) {
	g.t.Helper()
	conn := g.open(v.Name)
	for off := 0; off < len(v.content); off += 256 << 10 {
		piece := v.content[off:min(off+256<<10, len(v.content))]
		if bytes.Count(piece, []byte{0}) == len(piece) {
			continue
		}
		if err := conn.Write(g.t.Context(), piece, uint64(off), 0); err != nil {
			g.t.Fatalf("write %s: %v", v.Name, err)
		}
	}
	must(g.t, conn.Disconnect(g.t.Context()))
}

func (v *randomVolume) check(g *gateway) {
	g.t.Helper()
	conn := g.open(v.Name)
	defer conn.Close()
	got := make([]byte, len(v.content))
	for off := 0; off < len(got); off += 1 << 20 {
		if err := conn.Read(g.t.Context(), got[off:min(off+1<<20, len(got))], uint64(off), 0); err != nil {
			g.t.Fatalf("read %s: %v", v.Name, err)
		}
	}
	if size := conn.Export().Size; int64(size) != v.Size || !bytes.Equal(got, v.content) {
		g.t.Errorf("%s of %d bytes came back with %d bytes and other content", v.Name, v.Size, size)
	}
}

// copyJSON is what `mds rebuild --dry-run -o json` says of a copy of the metadata.
type copyJSON struct {
	At            time.Time
	Volumes       int
	BeforeRestore bool `json:"before_restore"`
}

// awaitCopies waits until the chunkservers have copies of the metadata as ok wants them.
func (c *cluster) awaitCopies(chunkserver string, ok func([]copyJSON) bool) {
	c.t.Helper()
	poll.Wait{Limit: testTimeout, Every: 100 * time.Millisecond}.Until(c.t, "the chunkservers have the right copies of the metadata", func() bool {
		var copies []copyJSON
		text := c.must("mds", "rebuild", "--dry-run", "--chunkserver", chunkserver, "-o", "json")
		if err := json.Unmarshal([]byte(text), &copies); err != nil {
			c.t.Fatalf("%v in %s", err, text)
		}
		return ok(copies)
	}, c.logs)
}

// after says that there are so many copies, all from after some moment.
func after(moment time.Time, n int) func([]copyJSON) bool {
	return func(copies []copyJSON) bool {
		return len(copies) == n && !slices.ContainsFunc(copies, func(c copyJSON) bool { return !c.At.After(moment) })
	}
}

// rebuild is for right after the end of an MDS, too: the command waits until it is certain that none lives.
func (c *cluster) rebuild(args ...string) outcome {
	c.t.Helper()
	return c.cli(append([]string{"mds", "rebuild"}, args...)...)
}

// spoil flips bits all over a file that is in use.
func spoil(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	info, err := f.Stat()
	for off := int64(30); err == nil && off < info.Size(); off += 1000 {
		b := make([]byte, 1)
		if _, err = f.ReadAt(b, off); err == nil {
			_, err = f.WriteAt([]byte{b[0] ^ 4}, off)
		}
	}
	must(t, err)
}

// TestMetadataComeBackFromTheChunkservers loses the only MDS with its disk. There is no backup, one
// chunkserver is down, the copy of another one is damaged, and a gateway goes on writing.
func TestMetadataComeBackFromTheChunkservers(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "3")
	c.awaitHealthy()
	g := c.serve("--owner", "first")
	gw, err := control.Dial(t.Context(), g.control)
	must(t, err)
	defer gw.Close()
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	volumes := make([]*randomVolume, 100)
	for i := range volumes {
		volumes[i] = newRandomVolume(r, i)
		if _, err := gw.CreateVolume(t.Context(), volumes[i].VolumeSpec); err != nil {
			t.Fatal(err)
		}
		volumes[i].fill(g)
	}
	g.awaitNoExports()
	// The last things that happen: a rename, a resize, and a volume is gone for good.
	renamed, resized, removed := volumes[1], volumes[2], volumes[3]
	if _, err := gw.RenameVolume(t.Context(), renamed.Name, "other/name"); err != nil {
		t.Fatal(err)
	}
	renamed.Name = "other/name"
	resized.Size += 3 << 20
	resized.content = append(resized.content, make([]byte, 3<<20)...)
	if _, err := gw.ResizeVolume(t.Context(), resized.Name, resized.Size); err != nil {
		t.Fatal(err)
	}
	if _, err := gw.RemoveVolume(t.Context(), removed.Name, true); err != nil {
		t.Fatal(err)
	}
	volumes = append(volumes[:3], volumes[4:]...)
	_, chunkservers, err := c.Servers()
	must(t, err)
	known, dir := chunkservers[1].Address, c.Path("mds1")
	g.must("volume", "create", "live", "--size", "4G")
	live := marked{g.open("live"), t}
	live.write(0, 1)
	c.awaitCopies(known, after(time.Now(), 3))
	if o := c.cli("mds", "rebuild", "--chunkserver", known, "--data-dir", dir); o.code != exitBusy || !strings.Contains(o.stderr, "stop all MDS first") {
		t.Errorf("rebuild beside a living MDS: exit code %d: %s", o.code, o.stderr)
	}

	live.write(1<<30, 2) // in a segment that no copy may know yet
	c.kill("mds1")
	c.kill("cs3")
	must(t, os.RemoveAll(dir))
	spoil(t, c.Path("cs2", "metadata.db"))
	o := c.rebuild("--chunkserver", known, "--data-dir", dir)
	if o.code != 0 || !strings.Contains(o.stderr, "100 volumes") || !strings.Contains(o.stderr, chunkservers[2].Address) {
		t.Fatalf("rebuild: exit code %d, want 0, the number of volumes, and who is silent: %s", o.code, o.stderr)
	}
	if o := c.rebuild("--chunkserver", known, "--data-dir", dir); o.code != exitExists {
		t.Errorf("rebuild into a directory with metadata: exit code %d: %s", o.code, o.stderr)
	}
	c.must("cluster", "start")
	g.awaitLog("knows again that the volume is open here")
	live.write(2<<30, 3)
	g.stop()

	g = c.serve("--owner", "second")
	for i, b := range []byte{1, 2, 3, 0} {
		marked{g.open("live"), t}.want(uint64(i)<<30, b)
	}
	for _, v := range volumes {
		v.check(g)
	}
	if o := g.cli("volume", "info", removed.Name); o.code != exitNotFound {
		t.Errorf("the removed volume: exit code %d: %s", o.code, o.stderr)
	}
	g.must("volume", "create", "new", "--size", "1M")
	marked{g.open("new"), t}.write(0, 1)
	marked{g.open("new"), t}.want(0, 1)
	volumes[0].check(g)
	if text := c.must("mds", "accept-restore", "--yes", "-o", "json"); strings.TrimSpace(text) != "[]" {
		t.Errorf("there is something newer than the last copy: %s", text)
	}
	c.awaitHealthy()
}

// TestRebuildUndoesARestore restores an old backup, although the chunkservers know more.
func TestRebuildUndoesARestore(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--copysets", "3")
	c.awaitHealthy()
	_, chunkservers, err := c.Servers()
	must(t, err)
	known, dir := chunkservers[0].Address, c.Path("mds1")
	backup := filepath.Join(t.TempDir(), "old.backup")
	c.must("mds", "backup", backup)
	g := c.serve("--owner", "first")
	g.must("volume", "create", "pg", "--size", "4G")
	marked{g.open("pg"), t}.write(2<<30, 7)
	c.awaitCopies(known, after(time.Now(), 3))
	g.stop()
	replace := func(how func()) {
		t.Helper()
		c.kill("mds1")
		must(t, os.RemoveAll(dir))
		how()
		c.must("cluster", "start", "mds1")
	}
	replace(func() { c.must("mds", "restore", backup, "--data-dir", dir) })
	c.awaitCopies(known, func(copies []copyJSON) bool {
		return len(copies) == 6 && copies[2].Volumes == 0 && copies[3].BeforeRestore && copies[3].Volumes == 1
	})
	replace(func() {
		if o := c.rebuild("--before-restore", "--chunkserver", known, "--data-dir", dir); o.code != 0 {
			t.Fatalf("rebuild: exit code %d: %s", o.code, o.stderr)
		}
	})
	g = c.serve("--owner", "second")
	marked{g.open("pg"), t}.want(2<<30, 7)
	marked{g.open("pg"), t}.write(0, 8)
	c.must("mds", "accept-restore", "--yes")
	marked{g.open("pg"), t}.want(2<<30, 7)
	c.awaitCopies(known, func(copies []copyJSON) bool { return len(copies) == 3 && copies[2].Volumes == 1 })
}

func TestRebuildSaysWhatIsMissing(t *testing.T) {
	t.Parallel()
	nobody, dir := deadAddress(t), filepath.Join(t.TempDir(), "none")
	checkBadInput(t, nil, []badInput{
		{"no chunkserver", []string{"mds", "rebuild", "--data-dir", dir}, exitUsage, []string{"--chunkserver"}},
		{"nobody there", []string{"mds", "rebuild", "--data-dir", dir, "--chunkserver", nobody}, exitNotFound, []string{nobody, "mds restore"}},
	})
	if _, err := os.Stat(dir); err == nil {
		t.Error("it made a directory")
	}
}

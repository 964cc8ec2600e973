package e2e

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// stretch is data of an image; all else is a hole.
type stretch struct{ at, length int64 }

// writeImage makes a sparse image file.
func writeImage(t *testing.T, size int64, data ...stretch) string {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "disk.raw"))
	must(t, err)
	defer f.Close()
	must(t, f.Truncate(size))
	random := rand.NewChaCha8([32]byte{byte(size)})
	for _, s := range data {
		b := make([]byte, s.length)
		random.Read(b)
		if _, err := f.WriteAt(b, s.at); err != nil {
			t.Fatal(err)
		}
	}
	return f.Name()
}

func tool(t *testing.T, input, name string, args ...string) string {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// wantSameData compares the data of two sparse files, and not their holes.
func wantSameData(t *testing.T, got, want string) {
	t.Helper()
	a, errA := os.Stat(got)
	b, errB := os.Stat(want)
	if errA != nil || errB != nil || a.Size() != b.Size() {
		t.Fatalf("sizes of %s and %s: %v, %v", got, want, errA, errB)
	}
	if b.Size() < 64<<20 {
		tool(t, "", "cmp", got, want)
	} else { // it skips holes, and knows only whole sectors
		tool(t, "", "qemu-img", "compare", "-f", "raw", "-F", "raw", got, want)
	}
	if used, most := a.Sys().(*syscall.Stat_t).Blocks*512, b.Sys().(*syscall.Stat_t).Blocks*512+1<<20; used > most {
		t.Errorf("%s takes %d bytes, at most %d will do", got, used, most)
	}
}

var _ = tier.Add(TestImagesComeBackAsTheyWere, tier.Quick)

func TestImagesComeBackAsTheyWere(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img", "nbdinfo", "sfdisk", "fdisk", "mkfs.ext4")
	const gib = int64(1 << 30)
	g := serve(t, nil, "--data-dir", filepath.Join(t.TempDir(), "data"), "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	for _, c := range []struct {
		name  string
		path  string
		block int64
	}{
		{"sparse", writeImage(t, 20*gib, stretch{0, 70000}, stretch{gib - 100000, 200000}, stretch{20*gib - 5000, 5000}), 512},
		{"segments", writeImage(t, 3*gib, stretch{gib / 2, 4096}, stretch{gib + gib/2, 4096}, stretch{2*gib + gib/2, 4096}), 512},
		{"iso", writeImage(t, 1<<20+2048, stretch{32 << 10, 1<<20 - 30<<10}), 512},
		{"odd", writeImage(t, 1<<20+1234, stretch{1 << 19, 1<<19 + 1234}), 512},
		{"short", writeImage(t, 1, stretch{0, 1}), 512},
		{"mbr", partitioned(t, "sfdisk", "label: dos\nstart=2048, type=83, bootable\n"), 512},
		{"gpt", partitioned(t, "sfdisk", "label: gpt\nstart=2048\n"), 512},
		{"gpt4k", partitioned(t, "fdisk -b 4096", "g\nn\n1\n256\n\nw\n"), 4096},
	} {
		t.Run(c.name, func(t *testing.T) {
			info, err := os.Stat(c.path)
			must(t, err)
			v := mustJSON[volumeJSON](g, "volume", "import", c.path, "i/"+c.name)
			if v.SizeBytes != info.Size() || v.BlockSize != c.block || v.Name != "i/"+c.name {
				t.Errorf("imported: %+v, want %d bytes in blocks of %d", v, info.Size(), c.block)
			}
			if c.name == "sparse" {
				if list := tool(t, "", "nbdinfo", "--map", "nbd+unix:///i/sparse?socket="+strings.TrimPrefix(g.address("nbd"), "unix:")); strings.Count(list, "hole,zero") != 2 || strings.Count(list, "data") != 3 {
					t.Errorf("nbdinfo --map:\n%s", list)
				}
			}
			out := filepath.Join(t.TempDir(), "out.raw")
			g.must("volume", "export", "i/"+c.name, out)
			wantSameData(t, out, c.path)
		})
	}
}

// partitioned is an image of 16 MiB with a partition table and a file system behind it.
func partitioned(t *testing.T, program, table string) string {
	t.Helper()
	path := writeImage(t, 16<<20)
	words := append(strings.Fields(program), path)
	tool(t, table, words[0], words[1:]...)
	tool(t, "", "mkfs.ext4", "-q", "-F", "-E", "offset=1048576", path, "8M")
	return path
}

func TestImagesOfOtherFormats(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img", "qemu-nbd")
	g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	raw := writeImage(t, 24<<20, stretch{1 << 20, 100000}, stretch{23 << 20, 1 << 20})
	dir := t.TempDir()
	qcow2 := filepath.Join(dir, "a.qcow2")
	tool(t, "", "qemu-img", "convert", "-c", "-O", "qcow2", raw, qcow2)
	overlay := filepath.Join(dir, "overlay.qcow2")
	tool(t, "", "qemu-img", "create", "-q", "-f", "qcow2", "-b", raw, "-F", "raw", overlay)

	web := httptest.NewServer(http.FileServer(http.Dir("/")))
	defer web.Close()
	nbd := "nbd+unix:///%s?socket=" + strings.TrimPrefix(g.address("nbd"), "unix:")
	for name, from := range map[string]string{
		"file": qcow2, "web-qcow2": web.URL + qcow2, "web-raw": web.URL + raw, "nbd": fmt.Sprintf(nbd, "file"),
	} {
		if name == "nbd" {
			g.must("volume", "import", qcow2, "source")
			from = fmt.Sprintf(nbd, "source")
		}
		g.must("volume", "import", from, name)
		back := filepath.Join(dir, name+".raw")
		g.must("volume", "export", name, back)
		wantSameData(t, back, raw)
	}
	g.must("volume", "export", "file", filepath.Join(dir, "b.qcow2"))
	tool(t, "", "qemu-img", "compare", "-f", "qcow2", "-F", "raw", filepath.Join(dir, "b.qcow2"), raw)

	names := func() (list []string) {
		for _, v := range mustJSON[[]volumeJSON](g, "volume", "list") {
			list = append(list, v.Name)
		}
		return list
	}
	before := names()
	for _, c := range []struct {
		why  string
		args []string
		code int
		says string
	}{
		{"a backing file", []string{"import", overlay, "x"}, 2, raw},
		{"no such file", []string{"import", filepath.Join(dir, "none"), "x"}, 3, "none"},
		{"no such page", []string{"import", web.URL + "/none", "x"}, 3, "404"},
		{"another format", []string{"import", raw, "x", "--format", "qcow2"}, 2, "no qcow2 image"},
		{"no format", []string{"import", raw, "x", "--format", "jpeg"}, 2, "qcow2"},
		{"too small", []string{"import", raw, "x", "--size", "1M"}, 2, "--size"},
		{"nothing in it", []string{"import", os.DevNull, "x"}, 2, "empty"},
		{"volume exists", []string{"import", raw, "file"}, 5, "file"},
		{"file exists", []string{"export", "file", raw}, 5, raw},
		{"no volume", []string{"export", "x", filepath.Join(dir, "x")}, 3, "x"},
	} {
		if o := g.cli(append([]string{"volume"}, c.args...)...); o.code != c.code || !strings.Contains(o.stderr, c.says) || o.stdout != "" {
			t.Errorf("%s: exit code %d, want %d, and %q in %q", c.why, o.code, c.code, c.says, o.stderr)
		}
	}
	if after := names(); !slices.Equal(after, before) {
		t.Errorf("refused imports left something: %q, before %q", after, before)
	}
}

func TestImportOverAVolume(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img")
	g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	old, small := writeImage(t, 8<<20, stretch{0, 8 << 20}), writeImage(t, 4<<20, stretch{1 << 20, 1 << 20})
	g.must("volume", "import", old, "v")
	conn := g.open("v")
	if o := g.cli("volume", "import", small, "v", "--overwrite"); o.code != 4 {
		t.Errorf("over a volume in use: exit code %d, want 4: %s", o.code, o.stderr)
	}
	must(t, conn.Disconnect(t.Context()))
	g.must("volume", "import", small, "v", "--overwrite")
	unknown := writeImage(t, 1<<20+1234, stretch{0, 1<<20 + 1234}) // such as an archive in a rare format
	if o := g.cli("volume", "import", unknown, "v", "--overwrite"); o.code != 2 || !strings.Contains(o.stderr, "--format raw") {
		t.Errorf("with a file that has no whole sectors: exit code %d, want 2: %s", o.code, o.stderr)
	}
	out := filepath.Join(t.TempDir(), "out.raw")
	g.must("volume", "export", "v", out)
	if err := os.Truncate(small, 8<<20); err != nil { // zeros behind it
		t.Fatal(err)
	}
	wantSameData(t, out, small)
}

func TestStoppedImportLeavesNothing(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	for _, c := range []struct {
		signal syscall.Signal
		left   int
	}{{syscall.SIGINT, 0}, {syscall.SIGTERM, 0}, {syscall.SIGHUP, 0}, {syscall.SIGKILL, 1}} {
		t.Run(c.signal.String(), func(t *testing.T) {
			cmd := exec.Command(program, "volume", "import", "-", "v", "--control", g.control)
			cmd.Env = cleanEnv()
			var stderr bytes.Buffer
			cmd.Stderr = &stderr
			stdin, err := cmd.StdinPipe()
			must(t, err)
			must(t, cmd.Start())
			// Enough that the volume has grown, and no end.
			if _, err := stdin.Write(bytes.Repeat([]byte{1}, 40<<20)); err != nil {
				t.Fatal(err)
			}
			list := func() []volumeJSON { return mustJSON[[]volumeJSON](g, "volume", "list") }
			g.eventually("nothing is imported", func() bool { l := list(); return len(l) == 1 && l[0].SizeBytes > 1<<20 })
			if name := list()[0].Name; name == "v" {
				t.Error("half a volume has the name of a whole one")
			}
			for range 2 { // as timeout does
				must(t, cmd.Process.Signal(c.signal))
			}
			_ = cmd.Wait() // the code is in ProcessState
			if code := cmd.ProcessState.ExitCode(); code == 0 || c.left == 0 && code != 1 {
				t.Errorf("exit code %d: %s", code, stderr.String())
			}
			if left := list(); len(left) != c.left {
				t.Errorf("left: %+v", left)
			}
		})
	}
	// What was killed does not stand in the way.
	g.awaitNoExports()
	g.must("volume", "import", writeImage(t, 1<<20, stretch{0, 4096}), "v")
}

func TestVolumesGoThroughPipes(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	path := writeImage(t, 35<<20+1001, stretch{1 << 20, 100000}, stretch{34 << 20, 1<<20 + 1001})
	script := `cat "$1" | "$0" volume import - v && "$0" volume export v - | cmp - "$1"`
	cmd := exec.Command("sh", "-c", script, program, path)
	cmd.Env = append(cleanEnv(), "CURVE_CONTROL="+g.control)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestCopyToAnotherGateway(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img")
	from := serve(t, nil, "--data-dir", filepath.Join(t.TempDir(), "data"), "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	to := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	path := writeImage(t, 2<<30, stretch{1<<30 - 5000, 10000})
	from.must("volume", "import", path, "db/pg", "--block-size", "4096", "--stripe-unit", "64K", "--stripe-count", "4", "--bps", "1G")
	type settings struct {
		SizeBytes   int64 `json:"size_bytes"`
		BlockSize   int64 `json:"block_size"`
		StripeUnit  int64 `json:"stripe_unit"`
		StripeCount int64 `json:"stripe_count"`
		BPS         int64 `json:"bps"`
	}
	want := mustJSON[settings](from, "volume", "info", "db/pg")
	if got := mustJSON[settings](from, "volume", "copy", "db/pg", "pg", "--to", to.control); got != want || got.BPS != 1<<30 {
		t.Errorf("the copy has %+v, the volume %+v", got, want)
	}
	if o := from.cli("volume", "copy", "db/pg", "pg", "--to", to.control); o.code != 5 {
		t.Errorf("copied again: exit code %d, want 5: %s", o.code, o.stderr)
	}
	out := filepath.Join(t.TempDir(), "out.raw")
	to.must("volume", "export", "pg", out)
	wantSameData(t, out, path)
	to.stop()
	if o := from.cli("volume", "copy", "db/pg", "pg2", "--to", to.control); o.code != 6 {
		t.Errorf("to nobody: exit code %d, want 6: %s", o.code, o.stderr)
	}
}

func TestOverwriteChecksTheWholeSourceFirst(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img", "qemu-nbd")
	g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	old, disk := writeImage(t, 40<<20, stretch{0, 1 << 20}), writeImage(t, 40<<20, stretch{4096, 1 << 20})
	tool(t, "", "sh", "-ec", `gzip -1k "$0"; head -c -4 "$0.gz" >"$0.cut"; cat "$0.gz" "$0.gz" >"$0.long"
		qemu-img convert -O vpc -o subformat=fixed,force_size=on "$1" "$0.vhd"
		qemu-img convert -O vmdk -o subformat=streamOptimized "$0" "$0.damaged"
		echo damage | dd of="$0.damaged" bs=1 seek=900000 conv=notrunc`, disk, old)
	web := httptest.NewServer(http.FileServer(http.Dir(filepath.Dir(disk))))
	defer web.Close()
	url := web.URL + "/disk.raw"
	wantVolume := func(want string) {
		out := filepath.Join(t.TempDir(), "out.raw")
		g.must("volume", "export", "v", out)
		wantSameData(t, out, want)
	}
	g.must("volume", "import", url+".vhd", "v")
	for _, source := range [][]string{{disk + ".cut"}, {url + ".long"}, {disk + ".damaged"}, {url, "--sha256", strings.Repeat("0", 64)}, {url, "--sha256", ""}} {
		if o := g.cli(slices.Concat([]string{"volume", "import"}, source, []string{"v", "--overwrite"})...); o.code != 2 {
			t.Errorf("%q: exit code %d, want 2: %s", source, o.code, o.stderr)
		}
	}
	wantVolume(old)
	g.must("volume", "import", url+".gz", "v", "--overwrite", "--sha256", tool(t, "", "sha256sum", disk+".gz"))
	wantVolume(disk)
}

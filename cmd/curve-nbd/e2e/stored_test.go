package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// stored is a store that a release has written, unpacked. testdata/releases/make.sh describes it.
type stored struct {
	t        *testing.T
	dir      string
	unpacked time.Time
}

// unpack unpacks the stores of a release. tar restores the holes of the files.
func unpack(t *testing.T, release int) string {
	t.Helper()
	need.Tools(t, "tar", "xz")
	dir, archive := socketDir(t), fmt.Sprintf("testdata/releases/release-%d.tar.xz", release)
	if out, err := exec.Command("tar", "--no-same-owner", "-C", dir, "-xJf", archive).CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v\n%s", archive, err, out)
	}
	return dir
}

func (s stored) path(name string) string { return filepath.Join(s.dir, name) }

func (s stored) read(name string) []byte {
	s.t.Helper()
	data, err := os.ReadFile(s.path(name))
	must(s.t, err)
	return data
}

var _ = tier.Add(TestStoresOfReleasesOpen, tier.Quick)

// What a release has stored opens whole, and the test data have every format.
func TestStoresOfReleasesOpen(t *testing.T) {
	t.Parallel()
	archives, _ := filepath.Glob("testdata/releases/release-*.tar.xz")
	stores := []struct {
		since int // the first release that has it
		name  string
		open  func(stored)
	}{
		{1, "machine", stored.openMachine},
		{1, "killed-cluster", stored.openCluster},
		{2, "machine-with-snapshots", stored.openMachineAndBackups},
		{2, "restored-cluster", stored.openServers},
		{2, "lost-metadata", stored.restoreMetadata},
		{4, "cluster-with-pools", stored.openPools},
		{5, "cluster-with-mirror", stored.openMirror},
	}
	found := versions{}
	for release := 1; release <= max(len(archives), 5); release++ {
		dir := unpack(t, release)
		found.addRelease(t, release, dir)
		if release >= 2 {
			out, err := exec.Command("cp", "-a", dir+"/restored-cluster", dir+"/lost-metadata").CombinedOutput()
			if err != nil {
				t.Fatalf("cp: %v\n%s", err, out)
			}
		}
		for _, store := range stores {
			if release < store.since {
				continue
			}
			t.Run(fmt.Sprintf("release %d %s", release, store.name), func(t *testing.T) {
				t.Parallel()
				store.open(stored{t, filepath.Join(dir, store.name), time.Now()})
			})
		}
	}
}

func (s stored) serve(args ...string) *gateway {
	s.t.Helper()
	return serve(s.t, nil, append(args, "--nbd-listen", "unix:"+s.path("nbd.sock"), "--iscsi-listen", "127.0.0.1:0", "--nvme-listen", "127.0.0.1:0")...)
}

// openMachine keeps the recycle bin from expiring.
func (s stored) openMachine() {
	g := s.serve("--data-dir", s.path("data"), "--recycle-keep", "876000h")
	s.compareShown(g)
	g.must("volume", "recover", "recycled")
	s.compareData(g)
}

func (s stored) openMachineAndBackups() {
	g := s.serve("--data-dir", s.path("data"))
	s.compare(g)
	for place, flags := range map[string][]string{"plain": nil, "encrypted": {"--key-file", s.path("backup.key")}} {
		for backup, image := range map[string]string{"base/first": "base@first", "base/latest": "base@second"} {
			name := "from-" + place + "/" + backup
			g.must(append([]string{"backup", "restore", s.path("backups/" + place), backup, name}, flags...)...)
			s.compareVolume(g, name, image)
		}
	}
	if listed := g.must("volume", "schedule", "list"); !strings.Contains(listed, "scheduled") {
		s.t.Errorf("the schedule is gone:\n%s", listed)
	}
}

// openCluster moves the servers to free ports first. A chunkserver notices that its directory is a
// copy of one that had crashed, and uses it only with --accept-older.
func (s stored) openCluster() {
	const firstPort = 19700 // of make.sh
	base, _ := strconv.Atoi(basePort(s.t))
	moved := regexp.MustCompile(`:197\d\d`).ReplaceAllFunc(s.read("cluster/cluster.json"), func(old []byte) []byte {
		port, _ := strconv.Atoi(string(old[1:]))
		return fmt.Appendf(nil, ":%d", base+port-firstPort)
	})
	moved = bytes.Replace(moved, []byte("{"), []byte(`{"chunkserver_flags": ["--accept-older"],`), 1)
	must(s.t, os.WriteFile(s.path("cluster/cluster.json"), moved, 0o600))
	c := &cluster{&playground.Cluster{Dir: s.path("cluster")}, s.t}
	s.t.Cleanup(c.end)
	c.must("cluster", "up", "--tls", "require")
	s.compare(s.serve("--mds", "127.0.0.1:"+itoa(base), "--owner", "gateway"))
}

func (s stored) openServers() {
	mds := launch(s.t, nil, "mds", "--data-dir", s.path("mds"), "--listen", freeAddress(s.t), "--replicas", "1", "--min-servers", "1").address("mds")
	launch(s.t, nil, "chunkserver", "--data-dir", s.path("cs"), "--mds", mds, "--listen", freeAddress(s.t), "--peer-listen", freeAddress(s.t))
	s.compare(s.serve("--mds", mds, "--owner", "gateway"))
}

// openPools completes the move and the lazy import that the release has left unfinished.
func (s stored) openPools() {
	mds := launch(s.t, nil, "mds", "--data-dir", s.path("mds"), "--listen", freeAddress(s.t), "--replicas", "1", "--min-servers", "1").address("mds")
	for dir, pool := range map[string]string{"cs": "default", "bulk": "bulk"} {
		launch(s.t, nil, "chunkserver", "--data-dir", s.path(dir), "--pool", pool, "--accept-older",
			"--mds", mds, "--listen", freeAddress(s.t), "--peer-listen", freeAddress(s.t))
	}
	g := s.serve("--mds", mds, "--owner", "gateway")
	qemuNBD(s.t, s.path("images/imported"), s.path("source.sock"), "--read-only", "--persistent", "--shared", "0")
	g.must("volume", "import", "--lazy", "nbd+unix:///?socket="+s.path("source.sock"), "imported")
	g.eventually("the import does not end", func() bool { return !g.isImporting("imported") })
	g.eventually("the move does not end", func() bool {
		info := mustJSON[api.Volume](g, "volume", "info", "moving")
		return info.Pool == "bulk" && info.MovingFrom == ""
	})
	s.compare(g)
	sockets := mustJSON[[]vhostSocketJSON](g, "vhost", "list")
	if len(sockets) != 1 {
		s.t.Fatalf("the vhost-user sockets are %v, want one", sockets)
	}
	if got, status := guestIO(s.t, connectGuest(s.t, sockets[0].Socket), nil); status != 0 || !bytes.Equal(got, s.read("images/archive")[:4096]) {
		s.t.Errorf("the vhost-user disk returns status %d and %q", status, got)
	}
}

// openMirror has the mirror send the write that the secondary lacks.
func (s stored) openMirror() {
	mds := launch(s.t, nil, "mds", "--data-dir", s.path("mds"), "--listen", freeAddress(s.t), "--replicas", "1", "--min-servers", "1").address("mds")
	for dir, pool := range map[string]string{"cs": "default", "bulk": "bulk", "bulk2": "bulk"} {
		launch(s.t, nil, "chunkserver", "--data-dir", s.path(dir), "--pool", pool, "--accept-older",
			"--mds", mds, "--listen", freeAddress(s.t), "--peer-listen", freeAddress(s.t))
	}
	primary := s.serve("--mds", mds, "--owner", "gateway")
	s.compare(primary)
	second := stored{s.t, s.path("secondary"), s.unpacked}
	secondary := second.serve("--data-dir", second.path("data"))
	second.compare(secondary)
	primary.must("volume", "mirror", "set", "base", "--to", "nbd+unix:///base?socket="+second.path("nbd.sock"))
	primary.must("volume", "mirror", "sync", "base")
	s.compareVolume(secondary, "base", "base")
}

func (s stored) restoreMetadata() {
	must(s.t, os.RemoveAll(s.path("mds")))
	if o := cli(s.t, nil, "mds", "restore", s.path("metadata.backup"), "--data-dir", s.path("mds")); o.code != 0 {
		s.t.Fatalf("mds restore: %s", o.stderr)
	}
	s.openServers()
}

func (s stored) compare(g *gateway) {
	s.compareShown(g)
	s.compareData(g)
}

// compareData checks every byte of every volume, snapshot and unit.
func (s stored) compareData(g *gateway) {
	compared := 0
	err := fs.WalkDir(os.DirFS(s.path("images")), ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			s.compareVolume(g, name, name)
			compared++
		}
		return err
	})
	if err != nil || compared == 0 {
		s.t.Fatalf("%d images were compared: %v", compared, err)
	}
	targets := g.must("target", "list")
	for target, image := range map[string]string{"shared": "plain", "bound": "clone", "single": "single"} {
		if strings.Contains(targets, storedIQN+target) { // compareShown has checked that none is missing
			s.compareUnit(g, target, image)
		}
	}
	if strings.Contains(targets, storedNQN) {
		s.compareSubsystems(g)
	}
}

const storedNQN = "nqn.2026-12.io.curve:"

// compareSubsystems reads a namespace, and checks that the subsystems still keep out a stranger and a host without its secret.
func (s stored) compareSubsystems(g *gateway) {
	s.t.Helper()
	host := func(name, subsystem string) nvmetest.Host {
		return nvmetest.Host{Address: strings.TrimPrefix(g.address("nvme"), "tcp:"), Name: storedNQN + name, Subsystem: storedNQN + subsystem}
	}
	c, err := host("host", "open").Attach(1)
	must(s.t, err)
	defer c.Close()
	got := make([]byte, 16<<10)
	if _, err := c.Queues[1].Do(nvmetest.Read(1, 0, got)); err != nil || !bytes.HasPrefix(s.read("images/nvme/open"), got) {
		s.t.Errorf("the namespace differs from its image: %v", err)
	}
	for _, h := range []nvmetest.Host{host("stranger", "open"), host("host", "bound")} {
		if c, err := h.Attach(1); err == nil {
			c.Close()
			s.t.Errorf("%s admits %s", h.Subsystem, h.Name)
		}
	}
}

func (s stored) compareVolume(g *gateway, name, image string) {
	s.t.Helper()
	want, conn := s.read("images/"+image), g.open(name)
	defer conn.Close()
	if size := conn.Export().Size; size != uint64(len(want)) {
		s.t.Fatalf("%s has %d bytes, want %d", name, size, len(want))
	}
	got := make([]byte, 1<<20)
	for off := 0; off < len(want); off += len(got) {
		if err := (nbdDevice{conn}).Read(s.t.Context(), got, int64(off)); err != nil || !bytes.Equal(got, want[off:off+len(got)]) {
			s.t.Fatalf("%s differs in the MiB at %d: %v", name, off, err)
		}
	}
}

const storedIQN = "iqn.2026-11.io.curve:"

// compareUnit reads a unit with the stored secret, and checks that the target still keeps others out.
func (s stored) compareUnit(g *gateway, target, image string) {
	s.t.Helper()
	need.Tools(s.t, "qemu-img")
	need.QEMUWithISCSI(s.t)
	compare := func(initiator, secret string) ([]byte, error) {
		unit := fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=0,initiator-name=%s,user=user,password-secret=s",
			strings.TrimPrefix(g.address("iscsi"), "tcp:"), storedIQN+target, storedIQN+initiator)
		return exec.CommandContext(s.t.Context(), "qemu-img", "compare", "--object", "secret,id=s,data="+secret,
			"--image-opts", unit, "driver=file,filename="+s.path("images/"+image)).CombinedOutput()
	}
	if out, err := compare("host", "secret-of-the-user"); err != nil {
		s.t.Errorf("target %s: %v\n%s", target, err, out)
	}
	for initiator, secret := range map[string]string{"host": "a-wrong-secret", "stranger": "secret-of-the-user"} {
		if out, _ := compare(initiator, secret); !bytes.Contains(out, []byte("Failed to log in")) {
			s.t.Errorf("target %s, for %s with %s: %s", target, initiator, secret, out)
		}
	}
}

// compareShown repeats the commands whose JSON the release has left.
func (s stored) compareShown(g *gateway) {
	s.t.Helper()
	files, err := os.ReadDir(s.path("shown"))
	if err != nil || len(files) == 0 {
		s.t.Fatalf("no commands to repeat: %v", err)
	}
	for _, file := range files {
		command, then, _ := bytes.Cut(s.read("shown/"+file.Name()), []byte("\n"))
		var want any
		must(s.t, json.Unmarshal(then, &want))
		got := mustJSON[any](g, strings.Fields(string(command))...)
		if list, ok := got.([]any); ok {
			got = slices.DeleteFunc(list, s.createdSinceUnpacking)
		}
		if !jsonContains(got, want) {
			s.t.Errorf("%s shows\n%v\nand the release showed\n%v", command, got, want)
		}
	}
}

// createdSinceUnpacking reports whether an element of a JSON list is newer than the unpacked store.
// A stored schedule takes a snapshot at the start, once the archive is older than its interval.
func (s stored) createdSinceUnpacking(element any) bool {
	fields, _ := element.(map[string]any)
	text, _ := fields["created_at"].(string)
	created, err := time.Parse(time.RFC3339, text)
	return err == nil && !created.Before(s.unpacked.Truncate(time.Second))
}

// jsonContains allows further fields, and other values in the fields that say who has a volume open.
func jsonContains(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		got, _ := got.(map[string]any)
		for key, value := range want {
			if key != "owner" && !jsonContains(got[key], value) {
				return false
			}
		}
		return true
	case []any:
		got, ok := got.([]any)
		return ok && slices.EqualFunc(got, want, jsonContains)
	}
	return got == want
}

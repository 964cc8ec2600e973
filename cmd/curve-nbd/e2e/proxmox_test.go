package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// perl runs a program in taint mode, with the plugin for Proxmox and the stand-ins for Proxmox's modules.
func (g *gateway) perl(args ...string) outcome {
	need.Tools(g.t, "perl", "qemu-io")
	cmd := exec.Command("perl", append([]string{"-T", "-I.", "-It/lib"}, args...)...)
	cmd.Dir = filepath.Join(root, "scripts/proxmox")
	cmd.Env = append(cleanEnv(), "CURVE_CONTROL="+g.control, "PATH="+g.programDir()+":/usr/bin:/bin")
	return finish(g.t, cmd)
}

// programDir has the program, and only its owner can write it. Taint mode refuses any other directory in PATH.
func (g *gateway) programDir() string {
	dir := g.t.TempDir()
	must(g.t, os.Symlink(program, filepath.Join(dir, "curve-nbd")))
	return dir
}

var _ = tier.Add(TestProxmoxPlugin, tier.Quick)

func TestProxmoxPlugin(t *testing.T) {
	t.Parallel()
	socket := socketDir(t) + "/nbd"
	g := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "unix:"+socket)
	g.must("key", "export", t.TempDir()+"/key")
	if o := g.perl("t/plugin.t", socket); o.code != 0 {
		t.Error(o.stdout, o.stderr)
	}
}

func TestProxmoxStorageIsInactiveWhileItsMDSOrGatewayIsSilent(t *testing.T) {
	tier.SkipQuick(t)
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	g := c.serve()
	want := func(state, cause string) {
		t.Helper()
		o := g.perl("-MPVE::Storage", "-e", `($ENV{PATH}) = $ENV{PATH} =~ /(.*)/;
			print PVE::Storage::storage_info({ids => {fast => {'curve-directory' => 'pve'}}})->{fast}{active} ? 'active' : 'inactive'`)
		if o.stdout != state || !strings.Contains(o.stderr, cause) {
			t.Errorf("the storage is %s, want %s and %q: %s", o.stdout, state, cause, o.stderr)
		}
	}
	want("active", "")
	c.kill("mds1")
	want("inactive", "MDS")
	g.standStill()
	defer g.signal(syscall.SIGCONT)
	want("inactive", "gateway")
}

//go:build !quick

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestClientsWithACertificate(t *testing.T) {
	t.Parallel()
	need.Tools(t, "nbdinfo")
	dir := t.TempDir()
	certificates := []string{"CURVE_TLS_DIR=" + filepath.Join(dir, "tls")}
	g := serve(t, certificates, "--data-dir", filepath.Join(dir, "data"), "--nbd-listen", "tcp:127.0.0.1:0", "--nbd-tls", "require", "--log-level", "debug")
	g.must("volume", "create", "pg", "--size", "1M")
	said := ""
	cert := func(code int, args ...string) string {
		t.Helper()
		o := cli(t, certificates, append([]string{"cert"}, args...)...)
		if o.code != code {
			t.Errorf("cert %s: exit code %d, want %d: %s", strings.Join(args, " "), o.code, code, o.stderr)
		}
		said += o.stdout + o.stderr
		return o.stdout
	}
	vm1 := filepath.Join(dir, "vm1")
	cert(0, "client", "vm1", "--to", vm1)
	cert(exitExists, "client", "vm2", "--to", vm1)
	cert(exitUsage, "client", "vm/1")
	cert(exitUsage, "client", "vm3", "--days", "0")
	cert(exitNotFound, "revoke", "vm4")

	address := strings.TrimPrefix(g.address("nbd"), "tcp:")
	uses := func() bool {
		return runTool(t, "nbdinfo", "--size", "nbds://"+address+"/pg?tls-certificates="+vm1).code == 0
	}
	if uses() {
		t.Error("a client uses a volume that nobody has allowed")
	}
	if o := g.cli("volume", "allow", "pg"); o.code != exitUsage || !strings.Contains(o.stderr, "--client") {
		t.Errorf("allow nobody: exit code %d: %s", o.code, o.stderr)
	}
	g.must("volume", "allow", "/", "--client", "vm1", "--read-only")
	if !uses() {
		t.Error("the certificate does not let its client in")
	}
	if list := g.must("volume", "allowed"); !strings.Contains(list, "vm1") {
		t.Errorf("the list lacks vm1:\n%s", list)
	}
	g.must("volume", "disallow", "/", "--client", "vm1")
	if uses() {
		t.Error("a client uses a volume that is allowed no more")
	}
	g.must("volume", "allow", "pg", "--client", "vm1")
	if o := runTool(t, "nbdinfo", "--size", "nbd://"+address+"/pg"); o.code == 0 {
		t.Errorf("without TLS a client gets %s", o.stdout)
	}
	// The rule is for this volume, and for no other of its name.
	g.mustAll("volume snapshot create pg@s", "volume snapshot rollback pg@s")
	g.eventually("the volume stays open", func() bool { return g.cli("volume", "rename", "pg", "old").code == 0 })
	g.must("volume", "create", "pg", "--size", "1M")
	listed := runTool(t, "nbdinfo", "--list", "--no-content", "nbds://"+address+"?tls-certificates="+vm1).stdout
	if uses() || strings.Contains(listed, `export="pg"`) || !strings.Contains(listed, `export="old"`) {
		t.Errorf("the rule has stayed with the name:\n%s", listed)
	}
	g.mustAll("volume rm pg --purge", "volume rename old pg")
	// Another gateway reads the volume over the network.
	uri := "nbds://" + address + "/pg?tls-certificates=" + vm1
	other := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	other.must("volume", "import", uri, "copied")
	if o := other.cli("volume", "import", "nbds://"+address+"/pg?tls-certificates="+dir, "none"); o.code != exitUsage || !strings.Contains(o.stderr, "client-cert.pem") {
		t.Errorf("import without a certificate: exit code %d: %s", o.code, o.stderr)
	}
	if list := cert(0, "revoke", "vm1"); !strings.Contains(list, "yes") {
		t.Errorf("revoked, and listed as\n%s", list)
	}
	g.eventually("a revoked client still gets in", func() bool { return !uses() })
	g.awaitLog("is revoked")

	// Commands go on as before, over the gateway's own socket.
	g.must("volume", "export", "pg", filepath.Join(dir, "pg.raw"))
	g.stop()
	for _, file := range []string{filepath.Join(dir, "tls", "ca-key.pem"), filepath.Join(dir, "tls", "server-key.pem"), filepath.Join(vm1, "client-key.pem")} {
		key, err := os.ReadFile(file)
		must(t, err)
		secret := strings.Split(string(key), "\n")[1]
		if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 || len(secret) < 40 || strings.Contains(said+g.said(), secret) {
			t.Errorf("%s: mode %v, %v; or it was shown", file, info.Mode(), err)
		}
	}
}

func TestAClientThatMayOnlyReadTakesNothingOver(t *testing.T) {
	t.Parallel()
	need.Tools(t, "nbdinfo")
	f, dir := startFleet(t, fleetOptions{copysets: 1, anonymous: true}), t.TempDir()
	g := serve(t, nil, "--mds", f.mds.listen, "--nbd-listen", "tcp:127.0.0.1:0", "--nbd-tls", "require", "--take-over")
	g.must("volume", "create", "pg", "--size", "1M")
	g.must("cert", "client", "reader", "--to", dir)
	g.must("volume", "allow", "pg", "--client", "reader", "--read-only")
	uri := "nbds://" + strings.TrimPrefix(g.address("nbd"), "tcp:") + "/pg?tls-certificates=" + dir
	if o := runTool(t, "nbdinfo", "--map", uri); o.code != 0 {
		t.Fatal(o.stderr)
	}
	if v, err := f.meta.Volume(t.Context(), "pg"); err != nil || v.Epoch != 0 {
		t.Errorf("the reader has opened the volume: epoch %d, %v", v.Epoch, err)
	}
}

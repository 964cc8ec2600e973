package e2e

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestLocalUsersNeedANamedGroup(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can start clients as other users")
	}
	need.Tools(t, "qemu-io", "curl")
	dir := socketDir(t)
	must(t, os.Chmod(dir, 0o755))
	g := serve(t, nil, "--memory", "--http-listen", "127.0.0.1:0", "--page-group", "4242",
		"--nbd-listen", "tcp:127.0.0.1:0?group=4242,unix:"+dir+"/open?mode=0666&group=4242,unix:"+dir+"/kvm?mode=0660&group=4242")
	g.must("volume", "create", "db", "--size", "1M")
	_, tcp, _ := strings.Cut(g.said(), "listening nbd tcp:")
	tcp, _, _ = strings.Cut(tcp, "\n")
	read := func(uri string) []string { return []string{"qemu-io", "-r", "-f", "raw", "-c", "read 0 4k", uri} }
	get := func(path string) []string {
		return []string{"curl", "--fail-with-body", "--noproxy", "*", "http://" + g.address("http") + path}
	}
	for _, c := range []struct {
		command []string
		refusal string // for a user outside the group
	}{
		{read("nbd://" + tcp + "/db"), "?group=GROUP"},
		{read("nbd+unix:///db?socket=" + dir + "/open"), "uid 65534"},
		{read("nbd+unix:///db?socket=" + dir + "/kvm"), "Permission denied"},
		{get("/api/v1/events"), "--page-group"},
		{get("/metrics"), ""},
		{get("/healthz"), ""},
	} {
		as := func(groups ...uint32) outcome {
			cmd := exec.Command(c.command[0], c.command[1:]...)
			cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534, Groups: groups}}
			return finish(t, cmd)
		}
		wantExit(t, as(4242), 0, "")
		o := as()
		if (o.code == 0) != (c.refusal == "") || !strings.Contains(o.stdout+o.stderr, c.refusal) {
			t.Errorf("%v as a stranger: exit code %d, want the refusal %q\n%s%s", c.command, o.code, c.refusal, o.stdout, o.stderr)
		}
	}
	g.awaitLog("client refused")
	g.awaitLog("viewer of the page refused")
}

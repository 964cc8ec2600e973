package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
)

// A host that knows the secret of its own user cannot log in as another host.
func TestASecretIsOfOneInitiator(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img", "/usr/lib/x86_64-linux-gnu/qemu/block-iscsi.so")
	g := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0", "--iscsi-listen", "127.0.0.1:0")
	g.must("volume", "create", "pg", "--size", "1M")
	g.must("target", "create", vm1)
	g.must("lun", "add", vm1, "pg")
	const host2 = "iqn.1993-08.org.debian:01:host2"
	secret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(secret, []byte(sesame), 0o600))
	g.must("chap", "set", vm1, "--user", "u1", "--secret-file", secret, "--initiator", host1)
	for _, host := range []string{host1, host2} {
		g.must("acl", "add", vm1, host)
	}
	g.must("chap", "set", vm1, "--user", "u1", "--secret-file", secret) // a new secret, for the same host
	g.must("chap", "set", vm1, "--user", "any", "--secret-file", secret)
	if list := g.must("chap", "list", vm1); !strings.Contains(list, host1) {
		t.Errorf("chap list does not say whose the user is:\n%s", list)
	}
	for _, c := range []struct {
		user, as string
		ok       bool
	}{{"u1", host1, true}, {"u1", host2, false}, {"any", host2, true}} {
		o := runTool(t, "qemu-img", "info", "--object", "secret,id=chap,file="+secret, "--image-opts", fmt.Sprintf(
			"driver=raw,file.driver=iscsi,file.transport=tcp,file.portal=%s,file.target=%s,file.lun=0,file.initiator-name=%s,file.user=%s,file.password-secret=chap",
			strings.TrimPrefix(g.address("iscsi"), "tcp:"), vm1, c.as, c.user))
		if (o.code == 0) != c.ok {
			t.Errorf("user %s as %s: exit code %d, want success: %v\n%s", c.user, c.as, o.code, c.ok, o.stderr)
		}
	}
	g.awaitLog("CHAP user of another initiator")
	if o := g.cli("acl", "add", vm1, "any"); o.code != 0 || !strings.Contains(o.stderr, "the other entries change nothing") {
		t.Errorf("a list that lets in everybody: exit code %d, %s", o.code, o.stderr)
	}
}

// Profiles are for the server's own user, and not on the port that others read metrics from.
func TestProfilesAreOnASocket(t *testing.T) {
	t.Parallel()
	runtime := socketDir(t)
	g := serve(t, []string{"XDG_RUNTIME_DIR=" + runtime}, "--memory", "--nbd-listen", "tcp:127.0.0.1:0", "--http-listen", "127.0.0.1:0", "--log-level", "debug")
	answer, err := http.Get("http://" + g.address("http") + "/debug/pprof/")
	must(t, err)
	answer.Body.Close()
	if answer.StatusCode != http.StatusNotFound {
		t.Errorf("the open port answers %s", answer.Status)
	}
	g.awaitLog("msg=profiles")
	_, socket, _ := strings.Cut(g.said(), "msg=profiles socket=")
	socket, _, _ = strings.Cut(socket, "\n")
	if info, err := os.Stat(socket); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("socket %q: %v, %v", socket, info, err)
	}
	client := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	defer client.CloseIdleConnections()
	if answer, err = client.Get("http://gateway/debug/pprof/"); err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if body, err := io.ReadAll(answer.Body); err != nil || !strings.Contains(string(body), "goroutine") {
		t.Errorf("the socket answers %s, %v", body, err)
	}
}

// runTool runs a program of others', which may fail.
func runTool(t *testing.T, name string, args ...string) outcome {
	t.Helper()
	return finish(t, exec.Command(name, args...))
}

// giveSecret gives an initiator or an NVMe host a secret of its own, which a target needs before it lists the name.
func (g *gateway) giveSecret(target, initiator string) (secret string) {
	g.t.Helper()
	secret = sesame
	if strings.HasPrefix(target, "nqn.") {
		secret = "DHHC-1:00:dGhlLXNlY3JldC1vZi10aGUtaG9zdC0zMi1ieXRlcy5f8wch:"
	}
	file := filepath.Join(g.t.TempDir(), "secret")
	must(g.t, os.WriteFile(file, []byte(secret), 0o600))
	g.must("chap", "set", target, "--user", initiator, "--initiator", initiator, "--secret-file", file)
	return secret
}

//go:build !quick

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Nobody gives --control here but for the second gateway.
func TestCommandsFindTheirUsersGateway(t *testing.T) {
	t.Parallel()
	n := arrive(t)
	session := filepath.Join(n.home, "session")
	must(t, os.Mkdir(session, 0o700))
	n.own(session)
	inSession, inAnothers := []string{"XDG_RUNTIME_DIR=" + session}, []string{"XDG_RUNTIME_DIR=/"}

	first := n.serve(inAnothers, "--memory")
	if o := n.cli(nil, "volume", "create", "mine", "--size", "1M"); o.code != 0 {
		t.Fatalf("volume create: exit code %d: %s", o.code, o.stderr)
	}
	finds := func(name string, variables []string) {
		t.Helper()
		if o := n.cli(variables, "volume", "info", "mine"); o.code != 0 {
			t.Errorf("%s: exit code %d: %s", name, o.code, o.stderr)
		}
	}
	finds("with a session that began later", inSession)
	finds("with the session of another user", inAnothers)

	if o := n.cli(nil, "serve", "--memory"); o.code != 4 || !strings.Contains(o.stderr, "--control unix:PATH") {
		t.Errorf("a second gateway: exit code %d: %s; want 4 and what to do", o.code, o.stderr)
	}
	second := "unix:" + filepath.Join(n.home, "second", "control.sock")
	n.serve(nil, "--memory", "--control", second)
	finds("with a second gateway", nil)
	if o := n.cli([]string{"CURVE_CONTROL=" + second}, "volume", "info", "mine"); o.code != 3 {
		t.Errorf("the second gateway has a volume of the first: exit code %d: %s", o.code, o.stderr)
	}

	first.signal(syscall.SIGKILL)
	<-first.exited
	o := n.cli(inSession, "status")
	for _, part := range []string{session, filepath.Join(n.home, ".cache"), "curve-nbd serve", "--control"} {
		if o.code != 6 || !strings.Contains(o.stderr, part) {
			t.Errorf("after its death: exit code %d: %s; want 6 and %q", o.code, o.stderr, part)
		}
	}
	n.serve(nil, "--memory") // over the dead one's socket
	if o := n.cli(inSession, "status"); o.code != 0 {
		t.Errorf("started again: exit code %d: %s", o.code, o.stderr)
	}
}

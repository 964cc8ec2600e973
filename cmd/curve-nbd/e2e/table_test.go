//go:build !quick

package e2e

import (
	"os/exec"
	"strings"
	"testing"
)

func TestTablesAreAsWideAsTheTerminalAndWholeInPipes(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	name := strings.Repeat("n", 255)
	g.must("volume", "create", name, "--size", "1M")
	if out := g.must("volume", "list"); !strings.Contains(out, name+" ") {
		t.Errorf("in a pipe the name is broken:\n%s", out)
	}
	for _, columns := range []int{80, 0} { // 0: it does not know
		cmd := exec.Command(program, "volume", "list", "--control", g.control)
		cmd.Env = cleanEnv()
		term := onTerminal(t, columns, cmd)
		<-term.exited
		shown := term.shown()
		if strings.Count(shown, "n") != len(name) {
			t.Errorf("%d letters of the name are left:\n%s", strings.Count(shown, "n"), shown)
		}
		for line := range strings.SplitSeq(shown, "\r\n") {
			if len(line) > 80 {
				t.Errorf("a terminal of %d columns gets a line of %d: %q", columns, len(line), line)
			}
		}
	}
}

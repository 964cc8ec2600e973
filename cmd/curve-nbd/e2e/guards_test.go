//go:build !quick

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestOnlyAPersonIsAskedBeforeAPurge(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory")
	script := filepath.Join(t.TempDir(), "script")
	must(t, os.WriteFile(script, []byte(program+" volume rm --purge db\ntrue\n"), 0o600))
	purge := []string{program, "volume", "rm", "--purge", "db"}
	for _, c := range []struct {
		words  []string
		answer string
		kept   bool
	}{
		{purge, "\n", true}, {purge, "no\n", true}, {purge, "\x04", true}, {purge, "Y\n", false},
		{append(purge, "--yes"), "", false}, {[]string{"sh", "-e", script}, "", false},
	} {
		g.cli("volume", "create", "db", "--size", "1M")
		cmd := exec.Command(c.words[0], c.words[1:]...)
		cmd.Env = append(cleanEnv(), "CURVE_CONTROL="+g.control)
		term := onTerminal(t, 200, cmd)
		if c.answer != "" {
			term.await(0, "[y/N]")
			term.press(c.answer)
		}
		<-term.exited
		if kept := g.cli("volume", "info", "db").code == 0; kept != c.kept || cmd.ProcessState.Success() == kept {
			t.Errorf("%q with the answer %q: kept is %v, %v: %s", c.words, c.answer, kept, cmd.ProcessState, term.shown())
		}
	}
}

func TestNoVolumeLandsInADirectoryWhileAClusterIsNamed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	env := []string{"CURVE_MDS=127.0.0.1:1", "CURVE_CONTROL=" + serve(t, nil, "--data-dir", dir).control}
	for _, words := range []string{"volume create db --size 1M", "volume clone db twin", "volume copy db copy"} {
		if o := cli(t, env, strings.Fields(words)...); o.code != 2 || !strings.Contains(o.stderr, "single copy in "+dir) {
			t.Errorf("%s: exit code %d: %s", words, o.code, o.stderr)
		}
		if o := cli(t, env, strings.Fields(words+" --local")...); o.code != 0 {
			t.Errorf("%s --local: %s", words, o.stderr)
		}
	}
}

var _ = tier.Add(TestServersShareTheSettingsOfAGatewayAndKeepHostNames, tier.Faults)

func TestServersShareTheSettingsOfAGatewayAndKeepHostNames(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "curve-nbd.yaml")
	must(t, os.WriteFile(file, []byte("http_listen: "+serve(t, nil, "--memory", "--http-listen", "127.0.0.1:0").address("http")), 0o600))
	mds := launch(t, nil, "mds", "--config", file, "--data-dir", t.TempDir(), "--listen", "localhost:0")
	if o := cli(t, nil, "mds", "list", "--mds", mds.address("mds")); !strings.Contains(o.stdout, "localhost:") {
		t.Errorf("mds list: %s%s", o.stdout, o.stderr)
	}
	if first, rest, _ := strings.Cut(mds.said(), "\n"); !strings.Contains(first, "version=") || !strings.Contains(rest, "has no metrics") {
		t.Errorf("the log lacks the version or the warning: %s", mds.said())
	}
}

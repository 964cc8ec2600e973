package e2e

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// script runs lines of a shell in dir, with the program in the PATH and certificates of its own.
func script(t *testing.T, dir, lines string) outcome {
	t.Helper()
	cmd := exec.Command("sh", "-ec", lines)
	cmd.Dir = dir
	cmd.Env = append(cleanEnv(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"), "CURVE_TLS_DIR="+dir+"/tls")
	return finish(t, cmd)
}

var _ = tier.Add(TestTokenComesFromStdin, tier.Quick)

func TestTokenComesFromStdin(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := script(t, dir, `curve-nbd cert client first
curve-nbd token create --role gateway | curve-nbd token cancel
curve-nbd token cancel "$(curve-nbd token create --role gateway)"`)
	if o.code != 0 {
		t.Errorf("token cancel: %+v", o)
	}
	for _, input := range []string{"true", "echo half-of-a-secret"} {
		o := script(t, dir, input+" | curve-nbd cluster join --dry-run")
		if o.code != exitUsage || !strings.Contains(o.stderr, "stdin") || strings.Contains(o.stderr, "half-of") {
			t.Errorf("cluster join after %s: %+v", input, o)
		}
	}
}

var _ = tier.Add(TestDataIsPrivateUnderAnyUmask, tier.Quick)

func TestDataIsPrivateUnderAnyUmask(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img")
	dir := t.TempDir()
	o := script(t, dir, `umask 0
mkdir -p out/data out/backups
echo old >out/replaced.raw
export CURVE_CONTROL=unix:`+socketDir(t)+`/control.sock
curve-nbd serve --data-dir out/data --background
trap 'curve-nbd stop' EXIT
head -c 1M /dev/urandom | curve-nbd volume import - v --size 1M
curve-nbd volume export v out/new.raw
curve-nbd volume export v out/new.qcow2
curve-nbd volume export v out/replaced.raw --overwrite
curve-nbd backup create v --to out/backups
cd out
curve-nbd support`)
	if o.code != 0 {
		t.Fatal(o.stderr)
	}
	must(t, filepath.Walk(dir+"/out", func(path string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has the mode %v", path, info.Mode())
		}
		return err
	}))
}

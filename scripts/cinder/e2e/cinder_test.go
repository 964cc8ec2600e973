//go:build !quick

package e2e

import (
	"flag"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/need"
)

var pytest = flag.String("pytest", "tests", "the arguments of pytest, such as tests/test_volumes.py")

func TestDriverUnderOpenStack(t *testing.T) {
	need.Mounts(t)
	need.QEMUWithISCSI(t)
	need.Tools(t, "pytest-3", "rabbitmq-server", "privsep-helper")
	dir := t.TempDir()
	if err := need.Program(dir + "/curve-nbd"); err != nil {
		t.Fatal(err)
	}
	curveBS, dirty := curvetest.Start(t, curvetest.Options{SnapshotTime: time.Millisecond}), curvetest.Start(t, curvetest.Options{Release: "1.2.6"})

	// The namespaces end all servers and mounts, however the tests end.
	cmd := exec.CommandContext(t.Context(), "unshare", append([]string{
		"--pid", "--kill-child", "--mount-proc", "pytest-3", "-p", "no:cacheprovider", "--basetemp", dir + "/t", "--tb=short", "-vrP", "--disable-warnings",
	}, strings.Fields(*pytest)...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = "..", t.Output(), t.Output()
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH=.", "CURVE_TEST_PROGRAM="+dir+"/curve-nbd",
		"CURVE_TEST_CURVEBS=--curve-user cinder --curve-mds "+curveBS.MDS()[0]+" --curve-snapshot-server "+curveBS.SnapshotServer(),
		"CURVE_TEST_DIRTY_CURVEBS=--curve-user cinder --curve-mds "+dirty.MDS()[0])
	// Go's cache of results watches only the files that this process looks at.
	for _, input := range []string{"../curve_cinder", "../tests", "../../../docs/guide"} {
		if _, err := os.ReadDir(input); err != nil {
			t.Fatal(err)
		}
	}
	if err := cmd.Run(); err != nil {
		t.Error(err)
	}
}

package e2e

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
)

// newcomer is an ordinary user with a bare shell: no session, no variables but HOME and
// PATH, and no curve-nbd on that.
type newcomer struct {
	t    *testing.T
	home string // holds the program too
	uid  int
}

// newcomers counts those who have arrived. Each is somebody else, with the usual addresses
// of another user; on a usual machine nobody has these numbers.
var newcomers atomic.Int32

const firstUID = 53197

// arrive makes a newcomer: somebody else when the test runs as root.
func arrive(t *testing.T) *newcomer {
	t.Helper()
	n := &newcomer{t: t, home: socketDir(t), uid: os.Getuid()}
	if n.uid == 0 {
		need.Root(t)
		n.uid = firstUID + int(newcomers.Add(1))
	}
	n.install(program, filepath.Join(n.home, "curve-nbd"))
	n.own(n.home)
	if n.cli(nil, "status").code == 0 {
		need.Missing(t, "a gateway of this user runs, and its volumes are not for tests")
	}
	return n
}

// install copies a program for the newcomer, who may not look into the test's directories.
func (n *newcomer) install(from, to string) {
	n.t.Helper()
	text, err := os.ReadFile(from)
	must(n.t, err)
	testkit.InstallProgram(n.t, to, text)
}

func (n *newcomer) own(dir string) {
	n.t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Chown(path, n.uid, -1)
	})
	must(n.t, err)
}

// command is a command of the newcomer's, in the home, and a process group of its own as
// a shell makes one.
func (n *newcomer) command(variables []string, name string, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	n.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = n.home
	cmd.Env = append([]string{"HOME=" + n.home, "PATH=/usr/bin:/bin", "CURVE_CONFIG=" + os.DevNull, "CURVE_TAB=" + n.home + "/curvetab"}, variables...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if n.uid != os.Getuid() {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(n.uid), Gid: uint32(n.uid)}
	}
	return cmd
}

// cli runs curve-nbd to its end.
func (n *newcomer) cli(variables []string, args ...string) outcome {
	n.t.Helper()
	return finish(n.t, n.command(variables, filepath.Join(n.home, "curve-nbd"), args...))
}

// serve starts a gateway of the newcomer's, and waits until it serves.
func (n *newcomer) serve(variables []string, args ...string) *gateway {
	n.t.Helper()
	g := start(n.t, n.command(variables, filepath.Join(n.home, "curve-nbd"), append([]string{"serve"}, args...)...))
	g.awaitLog("listening nbd")
	return g
}

// killAll ends what the newcomer's commands have left running.
func (n *newcomer) killAll() {
	programs, _ := filepath.Glob("/proc/[0-9]*/exe")
	for _, link := range programs {
		if running, _ := os.Readlink(link); running != filepath.Join(n.home, "curve-nbd") {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(link))); err == nil {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

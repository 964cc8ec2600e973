//go:build !quick

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// manager hears what a service manager would.
type manager struct {
	t    *testing.T
	path string

	mu    sync.Mutex
	heard []notice
}

// notice is a message of sd_notify(3), and who sent it.
type notice struct {
	pid  int
	text string
}

func newManager(t *testing.T) *manager {
	t.Helper()
	m := &manager{t: t, path: filepath.Join(socketDir(t), "notify")}
	on, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: m.path, Net: "unixgram"})
	must(t, err)
	raw, err := on.SyscallConn()
	must(t, err)
	raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PASSCRED, 1) })
	must(t, err)
	t.Cleanup(func() { on.Close() })
	go m.hear(on)
	return m
}

func (m *manager) hear(on *net.UnixConn) {
	text, rights := make([]byte, 4096), make([]byte, 4096)
	for {
		n, rightsLen, _, _, err := on.ReadMsgUnix(text, rights)
		if err != nil {
			return
		}
		messages, err := unix.ParseSocketControlMessage(rights[:rightsLen])
		if err != nil || len(messages) != 1 {
			m.t.Errorf("a notice from nobody: %v", err)
			return
		}
		from, err := unix.ParseUnixCredentials(&messages[0])
		if err != nil {
			m.t.Error(err)
			return
		}
		m.mu.Lock()
		m.heard = append(m.heard, notice{int(from.Pid), string(text[:n])})
		m.mu.Unlock()
	}
}

// all is what was heard so far, apart from the pings.
func (m *manager) all() (list []notice) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.heard {
		if n.text != "WATCHDOG=1" {
			list = append(list, n)
		}
	}
	return list
}

func (m *manager) pings(pid int) (count int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.heard {
		if n == (notice{pid, "WATCHDOG=1"}) {
			count++
		}
	}
	return count
}

func (m *manager) until(what string, ok func() bool) {
	m.t.Helper()
	poll.Wait{Limit: testTimeout, Every: 5 * time.Millisecond}.Until(m.t, what, ok, func() string { return fmt.Sprint("heard ", m.all()) })
}

func (m *manager) variables() []string {
	return []string{"NOTIFY_SOCKET=" + m.path, "WATCHDOG_USEC=200000"}
}

// reload runs a command as systemd does for ExecReload: with its log, which is a file
// that others may hold open, and with a watchdog for the process that it starts.
func (m *manager) reload(args ...string) (code int, said string) {
	m.t.Helper()
	log, err := os.Create(filepath.Join(m.t.TempDir(), "log"))
	must(m.t, err)
	defer log.Close()
	cmd := exec.Command(program, args...)
	cmd.Env, cmd.Stderr = append(append(cleanEnv(), m.variables()...), "WATCHDOG_PID=1"), log
	var exit *exec.ExitError
	if err := cmd.Run(); err != nil && !errors.As(err, &exit) {
		m.t.Fatal(err)
	}
	text, err := os.ReadFile(log.Name())
	must(m.t, err)
	return cmd.ProcessState.ExitCode(), string(text)
}

func TestAServerWithoutItsAddressHoldsUpNoBoot(t *testing.T) {
	t.Parallel()
	m, dir := newManager(t), t.TempDir()
	args := []string{"mds", "--tls", "off", "--data-dir", dir, "--listen"}
	const gone = "192.0.2.1:6700" // RFC 5737
	if o := cli(t, m.variables(), append(args, gone)...); o.code == 0 || len(m.all()) > 0 {
		t.Errorf("a new MDS with a wrong address: exit code %d, heard %v", o.code, m.all())
	}
	for i, address := range []string{freeAddress(t), gone} {
		mds := launch(t, m.variables(), append(args, address)...)
		m.until("it has started", func() bool {
			return slices.ContainsFunc(m.all(), func(n notice) bool {
				return n.pid == mds.cmd.Process.Pid && strings.HasPrefix(n.text, "READY=1") && strings.Contains(n.text, "cluster readdress") == (i == 1)
			})
		})
		must(t, mds.cmd.Process.Signal(syscall.SIGTERM))
		if mds.wait() != 0 {
			t.Errorf("it does not stop in good order: %s", mds.said())
		}
	}
}

func TestCommandsSayWhyTheGatewayOfSystemdDoesNotStart(t *testing.T) {
	t.Parallel()
	m, control, mds := newManager(t), "unix:"+filepath.Join(socketDir(t), "control.sock"), freeAddress(t)
	cli(t, m.variables(), "serve", "--control", control, "--tls", "off", "--mds", mds)
	if o := cli(t, nil, "health", "--control", control); o.code != 6 || !strings.Contains(o.stderr, mds) {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
	g := serveAt(t, control, m.variables(), "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	must(t, g.cmd.Process.Signal(syscall.SIGTERM))
	g.wait()
	if o := cli(t, nil, "health", "--control", control); o.code != 6 || strings.Contains(o.stderr, mds) {
		t.Errorf("after a start that has worked: exit code %d: %s", o.code, o.stderr)
	}
}

func TestSystemdIsToldOfAGatewaysLife(t *testing.T) {
	t.Parallel()
	m := newManager(t)
	g := serve(t, m.variables(), "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	pid := g.cmd.Process.Pid
	m.until("it is ready", func() bool { return len(m.all()) > 0 })
	m.until("it pings again and again", func() bool { return m.pings(pid) > 3 })
	g.stop()
	m.until("it stops", func() bool { return len(m.all()) == 2 })
	if got := m.all(); got[0] != (notice{pid, "READY=1"}) || got[1] != (notice{pid, "STOPPING=1"}) {
		t.Errorf("heard %v of process %d", got, pid)
	}
}

// TestSystemdFollowsAReplacement: the service goes on, with another main process.
func TestSystemdFollowsAReplacement(t *testing.T) {
	t.Parallel()
	m := newManager(t)
	data := []string{"--data-dir", t.TempDir(), "--nbd-listen", "unix:" + filepath.Join(socketDir(t), "nbd")}
	g := serve(t, m.variables(), data...)
	again := append([]string{"serve", "--control", g.control, "--replace", "--background"}, data...)

	if code, said := m.reload(append(again, "--max-connections", "0")...); code != exitUsage || !strings.Contains(said, "give a value above zero") {
		t.Errorf("with settings that are wrong: exit code %d: %s", code, said)
	}
	if o := g.cli("health"); o.code != 0 {
		t.Fatalf("the gateway did not outlive a successor that could not start: %s", o.stderr)
	}
	if code, said := m.reload(again...); code != 0 {
		t.Fatalf("serve --replace --background: exit code %d: %s", code, said)
	}
	if code := g.wait(); code != 0 {
		t.Errorf("the gateway that was replaced ended with exit code %d", code)
	}
	status := mustJSON[struct{ PID int }](g, "status")
	t.Cleanup(func() { syscall.Kill(status.PID, syscall.SIGKILL) }) // if it is still there
	old := g.cmd.Process.Pid
	want := fmt.Sprint([]notice{{old, "READY=1"}, {status.PID, "MAINPID=" + strconv.Itoa(status.PID)}, {status.PID, "READY=1"}})
	if got := fmt.Sprint(m.all()); status.PID == old || got != want {
		t.Errorf("heard %s, want %s", got, want)
	}
	m.until("the successor pings", func() bool { return m.pings(status.PID) > 3 })
	must(t, syscall.Kill(status.PID, syscall.SIGTERM))
	m.until("it is gone", func() bool {
		_, err := os.Stat(strings.TrimPrefix(g.control, "unix:"))
		return os.IsNotExist(err)
	})
}

// TestMapAllWaitsForItsGateway: at boot the gateway may come later. Whether this machine
// can map anything is another matter.
// A gateway that refuses its successor stays the service's main process.
func TestSystemdKeepsAGatewayThatGoesOn(t *testing.T) {
	m := newManager(t)
	dir := socketDir(t)
	on, err := net.Listen("unix", filepath.Join(dir, "control.sock.replace"))
	must(t, err)
	t.Cleanup(func() { on.Close() })
	go func() {
		for {
			conn, err := on.Accept()
			if err != nil {
				return
			}
			io.ReadFull(conn, make([]byte, len("replace 1\n")))
			device.Refuse(conn, errors.New("it has a device by ioctl"))
			conn.Close()
		}
	}()
	wantExit(t, cli(t, nil, "serve", "--replace", "--memory", "--control", "unix:"+filepath.Join(dir, "control.sock")), exitBusy, "control socket is gone")
	must(t, os.Symlink(strings.TrimPrefix(serve(t, nil, "--memory").control, "unix:"), filepath.Join(dir, "control.sock")))
	t.Setenv("MAINPID", "4711")
	code, said := m.reload("serve", "--replace", "--background", "--control", "unix:"+filepath.Join(dir, "control.sock"), "--memory")
	if code == 0 || !strings.Contains(said, "by ioctl") {
		t.Errorf("exit code %d: %s", code, said)
	}
	m.until("the gateway that runs is the main process", func() bool {
		heard := m.all()
		return len(heard) > 1 && heard[len(heard)-1].text == "MAINPID=4711"
	})
}

func TestMapAllWaitsForItsGateway(t *testing.T) {
	t.Parallel()
	dir := socketDir(t)
	tab, control := filepath.Join(dir, "tab"), "unix:"+filepath.Join(dir, "control.sock")
	must(t, os.WriteFile(tab, []byte("+ /dev/nbd0 nothing-here defaults\n"), 0o600))
	args := []string{"map", "--all", "--no-start", "--tab", tab, "--control", control}
	const noGateway = "no gateway answers"
	if o := cli(t, nil, args...); o.code != 6 || !strings.Contains(o.stderr, noGateway) {
		t.Errorf("without --retry: exit code %d: %s", o.code, o.stderr)
	}
	waits := launch(t, nil, append(args, "--retry", "60s")...)
	launch(t, nil, "serve", "--control", control, "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	if code := waits.wait(); code == 0 || code == 6 || strings.Contains(waits.said(), noGateway) {
		t.Errorf("with --retry: exit code %d: %s", code, waits.said())
	}
	if o := cli(t, nil, "health", "--control", control); o.code != 7 || !strings.Contains(o.stdout, "volume-unmapped") {
		t.Errorf("health: exit code %d: %s", o.code, o.stdout)
	}
}

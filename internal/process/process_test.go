package process

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const testTimeout = 30 * time.Second

func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

// sleeper is a child that runs until it is ended.
func sleeper(t *testing.T) *Child {
	t.Helper()
	dir := t.TempDir()
	c, err := Start("/bin/sh", []string{"-c", "echo up; exec sleep 1000"}, dir, filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Signal(syscall.SIGKILL); err != nil && !errors.Is(err, ErrEnded) {
			t.Error(err)
		}
		<-c.Exited
	})
	return c
}

func TestProcessIsKnownUntilItEnds(t *testing.T) {
	c := sleeper(t)
	if !c.Alive() {
		t.Fatalf("process %d runs, and is said not to", c.PID)
	}
	if err := c.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := c.AwaitExit(testContext(t)); err != nil {
		t.Fatal(err)
	}
	<-c.Exited
	if c.ExitCode != -1 || c.Alive() {
		t.Errorf("exit code %d, want -1 for a signal; alive %t", c.ExitCode, c.Alive())
	}
	if err := c.Signal(syscall.SIGTERM); !errors.Is(err, ErrEnded) {
		t.Errorf("signal to a process that ended: %v", err)
	}
}

// The pid of a server that ended may be anybody's after a while.
func TestReusedPIDIsNeverSignalled(t *testing.T) {
	c := sleeper(t)
	for _, other := range []ID{
		{PID: c.PID, StartTicks: c.StartTicks - 1, BootID: c.BootID},
		{PID: c.PID, StartTicks: c.StartTicks, BootID: "of another boot"},
		{PID: c.PID},
		{},
		{PID: -1}, // to kill(2) that would be everybody
	} {
		if other.Alive() {
			t.Errorf("%+v is taken for %+v", other, c.ID)
		}
		if err := other.Signal(syscall.SIGKILL); !errors.Is(err, ErrEnded) {
			t.Errorf("%+v: %v", other, err)
		}
	}
	if !c.Alive() {
		t.Error("the wrong process was killed")
	}
}

func TestZombieCountsAsEnded(t *testing.T) {
	cmd := exec.Command("/bin/cat")
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	id, err := Identify(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	stdin.Close()
	// Nobody has waited for it yet.
	if err := id.AwaitExit(testContext(t)); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}

// A server that was killed has ports until its last thread is gone.
func TestProcessEndsWithItsLastThread(t *testing.T) {
	for _, c := range []struct {
		state   string
		threads int
		ended   bool
	}{{"S", 8, false}, {"D", 1, false}, {"T", 8, false}, {"Z", 3, false}, {"Z", 1, true}, {"Z", 0, true}, {"X", 1, true}} {
		if s := (procfs.ProcStat{State: c.state, NumThreads: c.threads}); ended(s) != c.ended {
			t.Errorf("state %s, %d threads: ended %t", c.state, c.threads, ended(s))
		}
	}
}

// TestKilledServerIsGoneWithItsFiles: what a stop has waited for can be started
// again at once.
func TestKilledServerIsGoneWithItsFiles(t *testing.T) {
	for range 20 {
		dir := t.TempDir()
		logPath := filepath.Join(dir, "log")
		// This binary has many threads, each of which may be the last one.
		c, err := Start(os.Args[0], []string{"-test.run=^TestHelperHoldsALock$", "-lock=" + filepath.Join(dir, "lock")}, dir, logPath)
		if err != nil {
			t.Fatal(err)
		}
		for ctx := testContext(t); ; {
			if b, err := os.ReadFile(logPath); err == nil && strings.Contains(string(b), "locked") {
				break
			}
			select {
			case <-time.After(time.Millisecond):
			case <-ctx.Done():
				t.Fatal("the lock is not taken")
			}
		}
		if err := c.Signal(syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		if err := c.AwaitExit(testContext(t)); err != nil {
			t.Fatal(err)
		}
		lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
			t.Errorf("a process that is said to have ended holds its lock: %v", err)
		}
		lock.Close()
		<-c.Exited
	}
}

var lockFlag = flag.String("lock", "", "for TestHelperHoldsALock alone: the file to lock")

// TestHelperHoldsALock is the server of TestKilledServerIsGoneWithItsFiles.
func TestHelperHoldsALock(t *testing.T) {
	if *lockFlag == "" {
		return
	}
	lock, err := os.Create(*lockFlag)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	for range 32 { // threads that are in the middle of a system call
		go func() {
			file, err := os.CreateTemp(filepath.Dir(*lockFlag), "busy")
			if err != nil {
				return
			}
			block := make([]byte, 1<<20)
			for {
				if _, err := file.WriteAt(block, 0); err != nil || file.Sync() != nil {
					return
				}
			}
		}()
	}
	os.Stdout.WriteString("locked\n")
	select {}
}

func TestSpawnedServerHasASessionAndALogOfItsOwn(t *testing.T) {
	t.Setenv("CURVE_DATA_DIR", "/nonsense")
	t.Setenv("NOTIFY_SOCKET", "/nonsense")
	t.Setenv("KEPT_VARIABLE", "kept")
	dir := t.TempDir()
	logPath := filepath.Join(dir, "log")
	if err := os.WriteFile(logPath, []byte("earlier\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := Start("/bin/sh", []string{"-c", `cut -d" " -f6 /proc/$$/stat; pwd; env; echo oops >&2; exit 3`}, dir, logPath,
		"GIVEN_VARIABLE=given", "KEPT_VARIABLE=overwritten")
	if err != nil {
		t.Fatal(err)
	}
	<-c.Exited
	if c.ExitCode != 3 {
		t.Errorf("exit code %d, want 3", c.ExitCode)
	}
	log, err := os.Open(logPath)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	var lines []string
	for s := bufio.NewScanner(log); s.Scan(); {
		lines = append(lines, s.Text())
	}
	realDir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"earlier", strconv.Itoa(c.PID), realDir}
	if len(lines) < 4 || !slices.Equal(lines[:3], want) {
		t.Errorf("log begins with %q, want %q: old log, session, directory", lines[:min(3, len(lines))], want)
	}
	all := strings.Join(lines, "\n")
	if strings.Contains(all, "nonsense") || !strings.Contains(all, "KEPT_VARIABLE=kept") ||
		!strings.Contains(all, "GIVEN_VARIABLE=given") || strings.Contains(all, "overwritten") || !strings.HasSuffix(all, "oops") {
		t.Errorf("environment or stderr are wrong:\n%s", all)
	}
}

func TestLogThatGrewLargeMovesAside(t *testing.T) {
	dir := t.TempDir()
	logPath := filepath.Join(dir, "log")
	if err := os.WriteFile(logPath, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(logPath, MaxLogBytes+1); err != nil {
		t.Fatal(err)
	}
	c, err := Start("/bin/echo", []string{"new"}, dir, logPath)
	if err != nil {
		t.Fatal(err)
	}
	<-c.Exited
	if b, err := os.ReadFile(logPath); err != nil || string(b) != "new\n" {
		t.Errorf("log holds %d bytes, %v", len(b), err)
	}
	if info, err := os.Stat(logPath + ".old"); err != nil || info.Size() != MaxLogBytes+1 {
		t.Errorf("the old log is gone: %v", err)
	}
}

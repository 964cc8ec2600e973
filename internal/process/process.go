// Package process starts programs that outlive the one that starts them, and knows them
// again later.
//
// An ID names a process for ever. It can be stored in a file and used by another program:
// a later process that was given the same pid is never taken for it, and never signalled.
// A process has ended when its last thread is gone, and with it its files, locks and ports.
// Whether somebody has waited for it makes no difference.
package process

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// ID names a process for ever: the kernel gives a pid to others later, but not with the
// same start time in the same boot. The zero value names none.
type ID struct {
	PID int `json:"pid"`
	// StartTicks is when it started, in the kernel's clock ticks since boot.
	StartTicks uint64 `json:"start_ticks"`
	// BootID is the kernel's random number of that boot.
	BootID string `json:"boot_id"`
}

// ErrEnded: the process has ended, or its pid is another's now.
var ErrEnded = errors.New("the process has ended")

// Identify returns the ID of the process that has pid now, which the caller knows to be
// alive. ErrEnded.
func Identify(pid int) (ID, error) {
	fail := func(err error) (ID, error) {
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH) {
			return ID{}, ErrEnded
		}
		return ID{}, fmt.Errorf("look at process %d: %w", pid, err)
	}
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return fail(err)
	}
	stat, err := proc.Stat()
	if err != nil {
		return fail(err)
	}
	if ended(stat) {
		return ID{}, ErrEnded
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return fail(err)
	}
	return ID{PID: pid, StartTicks: stat.Starttime, BootID: strings.TrimSpace(string(boot))}, nil
}

// ended says whether nothing of the process is left but its entry. Its first thread, for
// which the state is, may be a zombie while others still hold its files and ports.
func ended(s procfs.ProcStat) bool {
	return s.State == "X" || s.State == "Z" && s.NumThreads <= 1
}

// Alive says whether the process still runs. It does if that cannot be found out.
func (p ID) Alive() bool {
	if p.PID <= 0 {
		return false
	}
	now, err := Identify(p.PID)
	return now == p || err != nil && !errors.Is(err, ErrEnded)
}

// WorksIn says whether dir is the working directory of the process, under whatever name. It does if that
// cannot be found out.
func (p ID) WorksIn(dir string) bool {
	its, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", p.PID))
	if err != nil {
		return true
	}
	this, err := os.Stat(dir)
	return err != nil || os.SameFile(its, this)
}

// Signal sends a signal to that process and to no other, however soon its pid is used
// again. ErrEnded.
func (p ID) Signal(sig syscall.Signal) error {
	if p.PID <= 0 {
		return ErrEnded
	}
	// The handle is the kernel's own: looked at after it was taken, it stays with the
	// process that was looked at.
	handle, err := unix.PidfdOpen(p.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return ErrEnded
	}
	if err != nil {
		return fmt.Errorf("open process %d: %w", p.PID, err)
	}
	defer unix.Close(handle)
	if now, err := Identify(p.PID); err != nil {
		return err
	} else if now != p {
		return ErrEnded
	}
	err = unix.PidfdSendSignal(handle, sig, nil, 0)
	if errors.Is(err, unix.ESRCH) {
		return ErrEnded
	}
	if err != nil {
		return fmt.Errorf("send %v to process %d: %w", sig, p.PID, err)
	}
	return nil
}

// AwaitExit waits until the process has ended.
func (p ID) AwaitExit(ctx context.Context) error {
	return waits.PollFor(ctx, func() bool { return !p.Alive() })
}

// MaxLogBytes is when a log moves aside as its program starts again; one older log is kept.
const MaxLogBytes = 64 << 20

// Child is a process that this one has started.
type Child struct {
	ID
	// Exited is closed when the child has ended; then ExitCode is set, to -1 if a signal
	// ended it.
	Exited   <-chan struct{}
	ExitCode int
}

// Start starts a program that outlives this one: in a session of its own, so that neither
// Ctrl-C nor the end of the terminal reaches it, with its output appended to logPath, and
// without this program's settings. Variables in env are for the program unless this one's
// environment has them already.
func Start(program string, args []string, dir, logPath string, env ...string) (*Child, error) {
	log, err := OpenLog(logPath)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, log, log
	cmd.Env = append(env, withoutSettings(os.Environ())...) // the last of a name counts
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	exited := make(chan struct{})
	c := &Child{Exited: exited}
	// Until somebody waits for it, its pid is its own, even if it has ended.
	c.ID, err = Identify(cmd.Process.Pid)
	if errors.Is(err, ErrEnded) {
		c.ID, err = ID{PID: cmd.Process.Pid}, nil // without a boot id it names no running process
	} else if err != nil {
		err = errors.Join(err, cmd.Process.Kill())
	}
	// The goroutine ends with the child, or with this program.
	go func() {
		defer close(exited)
		_ = cmd.Wait() // the code is in ProcessState
		c.ExitCode = cmd.ProcessState.ExitCode()
	}()
	return c, err
}

// OpenLog opens a log to append to, and begins another where it has become long.
func OpenLog(path string) (*os.File, error) {
	if info, err := os.Stat(path); err == nil && info.Size() > MaxLogBytes {
		if err := os.Rename(path, path+".old"); err != nil {
			return nil, err
		}
	}
	return os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600)
}

// withoutSettings drops what is meant for this program: its settings, and the service
// manager's socket.
func withoutSettings(env []string) []string {
	var kept []string
	for _, v := range env {
		if !strings.HasPrefix(v, "CURVE_") && !strings.HasPrefix(v, "NOTIFY_SOCKET=") {
			kept = append(kept, v)
		}
	}
	return kept
}

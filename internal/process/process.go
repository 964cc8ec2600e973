// Package process starts programs that outlive their parent, and finds them again later.
//
// An ID identifies a process permanently. It can be stored in a file and used by another program: a later process with
// the same pid is never mistaken for it, and never signalled. A process has ended when its last thread is gone, and
// with it its files, locks and ports, whether or not it has been reaped.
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

// ID identifies a process permanently. The kernel reuses a pid, but not with the same start time in the same boot. The
// zero value identifies no process.
type ID struct {
	PID int `json:"pid"`
	// StartTicks is when it started, in the kernel's clock ticks since boot.
	StartTicks uint64 `json:"start_ticks"`
	// BootID is the kernel's random number of that boot.
	BootID string `json:"boot_id"`
}

// ErrEnded means that the process has ended, or that its pid now belongs to another.
var ErrEnded = errors.New("the process has ended")

// Identify returns the ID of the process that has pid now, or ErrEnded if there is none.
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

// ended reports whether a process is gone except for its entry in /proc. The state is that of its first thread, which
// may be a zombie while other threads still hold its files and ports.
func ended(s procfs.ProcStat) bool {
	return s.State == "X" || s.State == "Z" && s.NumThreads <= 1
}

// Alive reports whether the process still runs. It returns true if that cannot be determined.
func (p ID) Alive() bool {
	if p.PID <= 0 {
		return false
	}
	now, err := Identify(p.PID)
	return now == p || err != nil && !errors.Is(err, ErrEnded)
}

// WorksIn reports whether dir is the working directory of the process, under any name. It returns true if that cannot
// be determined.
func (p ID) WorksIn(dir string) bool {
	its, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", p.PID))
	if err != nil {
		return true
	}
	this, err := os.Stat(dir)
	return err != nil || os.SameFile(its, this)
}

// Signal sends a signal to this process, and never to another that has reused its pid. It returns ErrEnded if the
// process is gone.
func (p ID) Signal(sig syscall.Signal) error {
	if p.PID <= 0 {
		return ErrEnded
	}
	// A pidfd keeps referring to one process. So open it first, and then check that the pid is still that of p.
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

// MaxLogBytes is the size above which a log is rotated at the next start of its program. One older log is kept.
const MaxLogBytes = 64 << 20

// Child is a process that this one has started.
type Child struct {
	ID
	// Exited is closed when the child has ended; then ExitCode is set, to -1 if a signal
	// ended it.
	Exited   <-chan struct{}
	ExitCode int
}

// Start starts a program that outlives this one. It runs in a session of its own, so that neither Ctrl-C nor a hang-up
// reaches it. Its output is appended to logPath. It inherits this program's environment without the CURVE_ settings,
// and also gets those variables of env that it does not inherit.
func Start(program string, args []string, dir, logPath string, env ...string) (*Child, error) {
	log, err := OpenLog(logPath)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, log, log
	cmd.Env = append(env, withoutSettings(os.Environ())...) // the last value of a variable wins
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	exited := make(chan struct{})
	c := &Child{Exited: exited}
	// The pid cannot be reused before the child is reaped, even if it has exited.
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

// OpenLog opens a log for appending, and first rotates it if it is larger than MaxLogBytes.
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

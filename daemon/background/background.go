// Package background starts a gateway as a process that outlives the command that started it, and is not its child.
//
// The starting command calls Serve. The new process calls FindStarter first and Tell last, so that Serve can report
// its exit code if it ends before it serves.
package background

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/daemon/handover"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/process"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/host/systemd"
)

// Serve runs this program with args, and returns once it serves on the control socket at address. If the gateway
// logs to a file, what it has logged by then is copied to out.
func Serve(ctx context.Context, args []string, address string, out io.Writer) error {
	log, err := backgroundLog(address)
	if err != nil {
		return err
	}
	if log != os.Stderr {
		from, _ := log.Seek(0, io.SeekEnd)
		defer func() {
			_, _ = io.Copy(out, io.NewSectionReader(log, from, process.MaxLogBytes))
			fmt.Fprintf(out, "the log goes on in %s\n", log.Name())
			_ = log.Close()
		}()
	}
	gateway, err := spawnOrphan(args, log)
	if err != nil {
		return fmt.Errorf("start a gateway: %w", err)
	}
	defer gateway.exitPipe.Close()
	began := time.Now()
	for range waits.Polls(ctx) {
		if servesAs(ctx, address, gateway.PID) {
			return nil
		}
		if !gateway.Alive() {
			return &EndedError{PID: gateway.PID, Code: gateway.exitCode()}
		}
		if time.Since(began) > handover.StartLimit {
			return fmt.Errorf("the gateway that was started, pid %d, does not serve after %v: see its log above", gateway.PID, handover.StartLimit)
		}
	}
	return ctx.Err()
}

// backgroundLog returns the log file of a background gateway. That is normally this command's stderr, such as the
// journal's socket. If stderr is a pipe, its reader would wait until the gateway exits, so the log goes to a file
// beside the control socket instead.
func backgroundLog(address string) (*os.File, error) {
	if info, err := os.Stderr.Stat(); err == nil && info.Mode()&os.ModeNamedPipe == 0 {
		return os.Stderr, nil
	}
	path, err := control.SocketPath(address)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	return process.OpenLog(path + ".log")
}

// spawnOrphan starts this program as an orphan, which init adopts. The main process of a systemd service must be a
// child of systemd: otherwise systemd kills it without waiting for it to exit, and may not notice when it dies.
func spawnOrphan(args []string, log *os.File) (o orphan, err error) {
	program, err := os.Executable()
	if err != nil {
		return o, err
	}
	said, tell, err := os.Pipe()
	if err != nil {
		return o, err
	}
	defer func() {
		_ = tell.Close()
		if err != nil {
			_ = said.Close()
		}
	}()
	// The shell ends at once, and leaves its child behind.
	cmd := exec.Command("/bin/sh", append([]string{"-c", `"$@" >/dev/null & echo $!`, "sh", program}, args...)...)
	cmd.Stderr, cmd.Env = log, append(systemd.ChildEnv(os.Environ()), starterVariable+"=1")
	cmd.ExtraFiles = []*os.File{tell}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	out, err := cmd.Output()
	if err != nil {
		return o, err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(out)))
	if err != nil {
		return o, err
	}
	id, err := process.Identify(pid)
	o = orphan{ID: id, exitPipe: said}
	if errors.Is(err, process.ErrEnded) { // at once, as with a wrong flag
		_ = tell.Close() // or exitCode would wait for this process
		err = &EndedError{PID: pid, Code: o.exitCode()}
	}
	return o, err
}

// servesAs reports whether the process with this pid is serving on the control socket at address.
func servesAs(ctx context.Context, address string, pid int) bool {
	serving, err := admin.Call(ctx, admin.Gateway{Address: address, Timeout: time.Second}, func(ctx context.Context, gw *control.Client) (bool, error) {
		if status, err := admin.GetStatus(ctx, gw); err != nil || status.Pid != int64(pid) {
			return false, err
		}
		return gw.Serving(ctx)
	})
	return err == nil && serving
}

// Only a parent can get the exit code of a process from the kernel. A background gateway is not a child of the command
// that started it, so it writes its exit code to an inherited pipe.
const (
	starterVariable = "CURVE_NBD_STARTER"
	starterFD       = 3
)

// Starter is the command that started this process in the background, nil if there is none.
type Starter struct{ pipe *os.File }

// FindStarter takes the pipe that this process has inherited, so that its children do not.
func FindStarter() *Starter {
	if os.Getenv(starterVariable) == "" {
		return nil
	}
	_ = os.Unsetenv(starterVariable)
	syscall.CloseOnExec(starterFD)
	return &Starter{os.NewFile(starterFD, "starter")}
}

// ReportExit reports the exit code of this process.
func (s *Starter) ReportExit(code int) {
	if s != nil {
		_, _ = s.pipe.Write([]byte{byte(code)}) // fails once the gateway serves, since the starter has then closed the pipe
	}
}

// orphan is the starting command's handle on a process from spawnOrphan.
type orphan struct {
	process.ID
	exitPipe *os.File
}

// exitCode returns the exit code of a process that has ended.
func (o orphan) exitCode() int {
	var code [1]byte
	if _, err := o.exitPipe.Read(code[:]); err != nil {
		return 1 // a signal ended it
	}
	return int(code[0])
}

// EndedError means that the gateway exited before it began to serve.
type EndedError struct{ PID, Code int }

func (e *EndedError) Error() string {
	return fmt.Sprintf("the gateway that was started, pid %d, has ended: see its log above", e.PID)
}

package main

import (
	"bytes"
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

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/process"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

const backgroundFlag = "background"

// serveInBackground starts the same command as a process of its own, without
// --background, and returns once that one serves.
func serveInBackground(ctx *cli.Context) error {
	log, err := backgroundLog(ctx)
	if err != nil {
		return err
	}
	if log != os.Stderr {
		from, _ := log.Seek(0, io.SeekEnd)
		defer func() { // what it has said so far is for who started it
			_, _ = io.Copy(ctx.App.ErrWriter, io.NewSectionReader(log, from, process.MaxLogBytes))
			fmt.Fprintf(ctx.App.ErrWriter, "the log goes on in %s\n", log.Name())
			_ = log.Close()
		}()
	}
	gateway, err := spawnOrphan(withoutBackground(os.Args[1:]), log)
	if err != nil {
		return fmt.Errorf("start a gateway: %w", err)
	}
	defer gateway.said.Close()
	ticker := time.NewTicker(gatewayPoll)
	defer ticker.Stop()
	for late := time.After(startLimit); ; {
		if servesAs(ctx.Context, ctx.String("control"), gateway.PID) {
			return nil
		}
		if !gateway.Alive() {
			return &endedError{pid: gateway.PID, code: gateway.exitCode()}
		}
		select {
		case <-late:
			return fmt.Errorf("the gateway that was started, pid %d, does not serve after %v: see its log above", gateway.PID, startLimit)
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// backgroundLog is where a gateway in the background logs to: this command's stderr, such as
// the journal's socket. But a pipe would not end before the gateway does: then it is a file
// beside the control socket.
func backgroundLog(ctx *cli.Context) (*os.File, error) {
	if info, err := os.Stderr.Stat(); err == nil && info.Mode()&os.ModeNamedPipe == 0 {
		return os.Stderr, nil
	}
	path, err := control.SocketPath(ctx.String("control"))
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	return process.OpenLog(path + ".log")
}

// spawnOrphan starts this program as a process that is nobody's child. One that is to
// become the main process of a systemd service must be systemd's: that of another
// process it kills without waiting for its end, and hardly notices when it dies.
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
	cmd.Stderr, cmd.Env = log, append(childEnv(os.Environ()), starterVariable+"=1")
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
	o = orphan{ID: id, said: said}
	if errors.Is(err, process.ErrEnded) { // at once, as with a wrong flag
		_ = tell.Close() // or exitCode would wait for this process
		err = &endedError{pid: pid, code: o.exitCode()}
	}
	return o, err
}

// servesAs says that the process serves on a control socket.
func servesAs(ctx context.Context, address string, pid int) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	client, err := control.Dial(ctx, address)
	if err != nil {
		return false
	}
	defer client.Close()
	status, err := client.GetStatus(ctx, &controlpb.GetStatusRequest{})
	if err != nil || status.Pid != int64(pid) {
		return false
	}
	serving, err := client.Serving(ctx)
	return err == nil && serving
}

// withoutBackground is a command line of serve without the flag that brought it here.
func withoutBackground(words []string) (rest []string) {
	for _, word := range words {
		if name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "="); !strings.HasPrefix(word, "-") || name != backgroundFlag {
			rest = append(rest, word)
		}
	}
	return rest
}

const watchdogVariable = "WATCHDOG_USEC="

// childEnv is an environment for a gateway that may become a service's main process.
// systemd tells only the main process of the watchdog, and says to which others it
// gives the pid of that one.
func childEnv(env []string) []string {
	var kept []string
	watched := false
	main := ""
	for _, v := range env {
		watched = watched || strings.HasPrefix(v, watchdogVariable)
		if pid, ok := strings.CutPrefix(v, "MAINPID="); ok {
			main = pid
		}
		if !strings.HasPrefix(v, "WATCHDOG_PID=") { // meant for this process
			kept = append(kept, v)
		}
	}
	if watched || main == "" {
		return kept
	}
	theirs, err := os.ReadFile(filepath.Join("/proc", main, "environ"))
	if err != nil {
		return kept // it is gone: there is no service to go on with
	}
	for _, v := range bytes.Split(theirs, []byte{0}) {
		if bytes.HasPrefix(v, []byte(watchdogVariable)) {
			kept = append(kept, string(v))
		}
	}
	return kept
}

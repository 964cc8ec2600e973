// Package systemd speaks the notification protocol of systemd for a service: readiness, the watchdog, and the change
// of the main process. Where systemd has not asked for notifications, it does nothing.
package systemd

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// orphanLimit bounds awaitOrphaned. The shell that has started this process exits far sooner.
	orphanLimit = time.Second
	// beatsPerTimeout is how many pings are sent within the watchdog's timeout. It leaves room for a check that takes a
	// whole interval.
	beatsPerTimeout = 4
)

// Service is this process as a service. A process should have one. The methods of a nil Service do nothing.
type Service struct{ Log *slog.Logger }

// Ready says that the service has started.
func (s *Service) Ready() { s.notify(daemon.SdNotifyReady) }

// Manages reports whether systemd has started this process, and would start it again.
func (s *Service) Manages() bool { return s != nil && os.Getenv("NOTIFY_SOCKET") != "" }

// Waits reports the service as started although it does not serve yet, and shows in its status what it waits for. ""
// clears the status.
func (s *Service) Waits(what string) { s.notify(daemon.SdNotifyReady + "\nSTATUS=" + what) }

// Stopping says that the service has begun to stop.
func (s *Service) Stopping() { s.notify(daemon.SdNotifyStopping) }

// Status sets the line that `systemctl status` shows for the unit of a command.
func Status(line string) {
	_, _ = daemon.SdNotify(false, fmt.Sprintf("STATUS=%.900s", line)) // the journal has the error too
}

func (s *Service) notify(state string) {
	if s == nil {
		return
	}
	if _, err := daemon.SdNotify(false, state); err != nil {
		s.Log.Warn("systemd was not told", "state", state, "error", err)
	}
}

// BecomeMain makes this process the service's main process. That must happen before the old gateway exits, or the
// service would end with it. It needs NotifyAccess=all in the unit. It pings the watchdog until ctx ends, for at most
// limit. giveBack undoes it, in case the old gateway keeps running.
func (s *Service) BecomeMain(ctx context.Context, limit time.Duration) (giveBack func()) {
	if !s.Manages() {
		return func() {}
	}
	awaitOrphaned()
	s.notify(fmt.Sprintf("MAINPID=%d", os.Getpid()))
	starting, cancel := context.WithTimeout(ctx, limit)
	go func() {
		defer cancel()
		s.PingWatchdog(starting, func(context.Context) error { return nil })
	}()
	return func() {
		cancel()
		if before := os.Getenv("MAINPID"); before != "" {
			s.notify("MAINPID=" + before)
		}
	}
}

// awaitOrphaned waits briefly until init has adopted this process: see package background. If init is not the service
// manager, the wait just times out.
func awaitOrphaned() {
	for end := time.Now().Add(orphanLimit); os.Getppid() != 1 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
}

// PingWatchdog pings systemd's watchdog whenever check succeeds, until ctx ends. If check fails or hangs for too long, systemd
// kills the process with SIGABRT, which logs the stacks of all goroutines, and starts another.
func (s *Service) PingWatchdog(ctx context.Context, check func(context.Context) error) {
	if s == nil {
		return
	}
	timeout, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		s.Log.Warn("no watchdog", "error", err)
	}
	if timeout <= 0 || check == nil {
		return
	}
	every := timeout / beatsPerTimeout
	for range waits.NowAndTicks(ctx, every) {
		checking, cancel := context.WithTimeout(ctx, every)
		err := check(checking)
		cancel()
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			s.Log.Error("the self-check failed: systemd will restart this process unless it recovers", "within", timeout, "error", err)
		default:
			s.notify(daemon.SdNotifyWatchdog)
		}
	}
}

const watchdogVariable = "WATCHDOG_USEC="

// ChildEnv is an environment for a gateway that may become a service's main process.
// systemd gives the watchdog's variables only to the main process. Other processes get
// MAINPID, and the timeout is read from the environment of that process.
func ChildEnv(env []string) []string {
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
		return kept // the main process is gone, so there is no service to take over
	}
	for _, v := range bytes.Split(theirs, []byte{0}) {
		if bytes.HasPrefix(v, []byte(watchdogVariable)) {
			kept = append(kept, string(v))
		}
	}
	return kept
}

package member

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// serverUser runs the MDS and the chunkservers.
const serverUser = "curve-nbd"

// Services runs the servers of a machine.
type Services interface {
	// Start starts or restarts a unit, waits until it is ready, and has it started at every boot.
	Start(ctx context.Context, unit string) error
	// Stop stops a unit, which then stays stopped at boot.
	Stop(ctx context.Context, unit string) error
	// Enable has a unit started at every boot, and starts it if it is stopped.
	Enable(ctx context.Context, unit string) error
	// RestartLater has a unit restarted, and does not wait for that.
	RestartLater(ctx context.Context, unit string) error
	// Reload replaces the gateway without stopping its devices.
	Reload(ctx context.Context, unit string) error
	// PID returns the process of a unit that is ready, and else 0.
	PID(ctx context.Context, unit string) int
	// Owner returns the user and the group of the MDS and the chunkservers.
	Owner() (uid, gid int, err error)
}

// Systemd implements Services with systemctl.
type Systemd struct{}

// Usable returns a plain.ErrUsage unless this process may manage the units of the package.
func (Systemd) Usable(ctx context.Context) error {
	switch {
	case os.Geteuid() != 0:
		return plain.UsageErrorf("only root can change the servers of a machine: run this with sudo")
	case !exists("/run/systemd/system"):
		return plain.UsageErrorf("systemd does not run on this machine: start `curve-nbd mds` and `curve-nbd chunkserver` yourself, or try `curve-nbd cluster up`")
	case property(ctx, mdsUnit, "LoadState") == "not-found":
		return plain.UsageErrorf("systemd does not know %s: install the package, or run `make install`", mdsUnit)
	}
	return nil
}

// Start implements Services.
func (Systemd) Start(ctx context.Context, unit string) error {
	if err := systemctl(ctx, unit, "enable"); err != nil {
		return err
	}
	return systemctl(ctx, unit, "restart")
}

// Stop implements Services.
func (Systemd) Stop(ctx context.Context, unit string) error {
	return systemctl(ctx, unit, "disable", "--now")
}

// Enable implements Services.
func (Systemd) Enable(ctx context.Context, unit string) error {
	return systemctl(ctx, unit, "enable", "--now", "--no-block")
}

// RestartLater implements Services.
func (Systemd) RestartLater(ctx context.Context, unit string) error {
	return systemctl(ctx, unit, "restart", "--no-block")
}

// Reload implements Services.
func (Systemd) Reload(ctx context.Context, unit string) error { return systemctl(ctx, unit, "reload") }

// PID implements Services.
func (Systemd) PID(ctx context.Context, unit string) int {
	if property(ctx, unit, "ActiveState") != "active" {
		return 0
	}
	pid, _ := strconv.Atoi(property(ctx, unit, "MainPID"))
	return pid
}

// Owner implements Services.
func (Systemd) Owner() (uid, gid int, err error) {
	u, err := user.Lookup(serverUser)
	if err != nil {
		return 0, 0, fmt.Errorf("%w: create it with `systemd-sysusers curve-nbd.conf`", err)
	}
	_, err = fmt.Sscan(u.Uid+" "+u.Gid, &uid, &gid)
	return uid, gid, err
}

func property(ctx context.Context, unit, name string) string {
	out, _ := exec.CommandContext(ctx, "systemctl", "show", "--value", "--property", name, unit).Output()
	return strings.TrimSpace(string(out))
}

// systemctl adds the end of the servers' log to its error, since systemd only says that a job has failed.
func systemctl(ctx context.Context, unit string, args ...string) error {
	since := fmt.Sprintf("--since=@%d", time.Now().Unix())
	out, err := exec.CommandContext(ctx, "systemctl", append(args, "--quiet", unit)...).CombinedOutput()
	if err == nil {
		return nil
	}
	_ = exec.CommandContext(ctx, "journalctl", "--sync").Run()
	// The journal may not know the unit of a process that has ended at once.
	log, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--output=cat", "--lines=6", since, "SYSLOG_IDENTIFIER=curve-nbd", "+", "UNIT="+unit).Output()
	return fmt.Errorf("systemctl %s %s: %w: see `journalctl -u '%s'`\n%s", args[0], unit, err, unit, strings.TrimSpace(string(out)+string(log)))
}

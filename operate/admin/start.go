package admin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/process"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
)

const (
	// gatewayStart is how long a gateway that map starts may take until it serves.
	gatewayStart = 60 * time.Second
)

// Runs says whether there is a gateway. It waits for one that starts, stops or is being replaced, and returns false
// without an error only if there is none for certain.
func (g Gateway) Runs(ctx context.Context) (bool, error) {
	path, err := control.SocketPath(g.Address)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, g.Timeout)
	defer cancel()
	for range waits.Polls(ctx) {
		presence, err := endpoint.PresenceAt(path)
		if err != nil || presence == endpoint.Absent {
			return false, err
		}
		if presence == endpoint.Listens {
			serving, err := Call(ctx, g, func(ctx context.Context, gw *control.Client) (bool, error) { return gw.Serving(ctx) })
			if now, _ := endpoint.PresenceAt(path); serving || err != nil && now == endpoint.Listens {
				return serving, err
			}
		}
	}
	return false, fmt.Errorf("%w: the gateway at %s is still starting or stopping after %v: see its log", control.ErrUnreachable, g.Address, g.Timeout)
}

// ensureGateway starts a gateway in the background if none runs. Of several commands one does so, and the others wait.
func (h Host) ensureGateway(ctx context.Context, g Gateway, name curvetab.Image) error {
	for range waits.Polls(ctx) {
		if runs, err := g.Runs(ctx); runs || err != nil {
			return err
		}
		path, _ := control.SocketPath(g.Address) // Runs has checked it
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		release, err := endpoint.TryStarting(path)
		if err != nil {
			return err
		} else if release != nil {
			defer release()
			return h.startGateway(ctx, g, path, name)
		}
	}
	return ctx.Err()
}

// startGateway starts one unless another command just has. It gets the environment and the configuration file of this
// command, and the user and cluster of a name in Curve's spelling.
func (h Host) startGateway(ctx context.Context, g Gateway, path string, name curvetab.Image) error {
	if runs, err := g.Runs(ctx); runs || err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	args := []string{"serve", "--control", g.Address}
	if h.ConfigFile != "" {
		args = append(args, "--config", h.ConfigFile)
	}
	forName, err := h.curveArguments(name, path)
	if err != nil {
		return err
	}
	if len(forName) == 0 && h.ConfigFile == "" && len(gatewayEnv(os.Environ())) == 0 {
		if isUnits, err := isUnitsSocket(ctx, path); err != nil {
			return err
		} else if isUnits {
			return startUnit(ctx, g)
		}
	}
	logPath := path + ".log"
	child, err := process.Start(program, append(args, forName...), dir, logPath, gatewayEnv(os.Environ())...)
	if err != nil {
		return fmt.Errorf("start a gateway: %w", err)
	}
	g.Notes.add("started a gateway, pid %d, that logs to %s", child.PID, logPath)
	if forName != nil {
		g.Notes.add("it serves CurveBS: %s", plain.Name(strings.Join(forName, " ")))
	}
	if err := awaitGateway(ctx, g, child); err != nil {
		return fmt.Errorf("%w; see %s", err, logPath)
	}
	if status, _ := Call(ctx, g, GetStatus); status.GetCurvebs() == nil && status.GetDataDir() != "" {
		g.Notes.add("it serves the volumes in %s, until `curve-nbd stop`", plain.Name(status.DataDir))
	}
	return nil
}

// awaitGateway waits until this gateway serves, or another one that was quicker.
func awaitGateway(ctx context.Context, g Gateway, child *process.Child) error {
	g.Timeout = max(g.Timeout, gatewayStart)
	ctx, cancel := context.WithTimeout(ctx, g.Timeout)
	defer cancel()
	for range waits.Polls(ctx) {
		exited := waits.IsClosed(child.Exited)
		if runs, err := g.Runs(ctx); runs || err != nil {
			return err
		} else if exited {
			return fmt.Errorf("%w: the gateway that was started ended with exit code %d", control.ErrUnreachable, child.ExitCode)
		}
	}
	return fmt.Errorf("%w: the gateway that was started does not serve after %v", control.ErrUnreachable, g.Timeout)
}

// gatewayUnit is the unit of the package, and unitsSocket the control socket of its gateway.
const gatewayUnit, unitsSocket = "curve-nbd.service", "/run/curve-nbd/control.sock"

// isUnitsSocket reports whether systemd has a gateway for a control socket. A gateway that is started beside that unit
// would take its socket and its data directory, and nobody would restart it or unmap its devices at shutdown.
func isUnitsSocket(ctx context.Context, path string) (bool, error) {
	if _, err := os.Stat("/run/systemd/system"); err != nil || path != unitsSocket || os.Geteuid() != 0 {
		return false, nil
	}
	state, err := exec.CommandContext(ctx, "systemctl", "show", "--value", "--property", "LoadState", gatewayUnit).Output()
	if err != nil && !errors.Is(err, exec.ErrNotFound) {
		return false, fmt.Errorf("%w: systemd does not say whether it has %s (%w): start the gateway yourself", control.ErrUnreachable, gatewayUnit, err)
	}
	return strings.TrimSpace(string(state)) == "loaded", nil
}

func startUnit(ctx context.Context, g Gateway) error {
	if said, err := exec.CommandContext(ctx, "systemctl", "start", "--quiet", gatewayUnit).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s does not start (%v): %s; see `journalctl -u curve-nbd`", control.ErrUnreachable, gatewayUnit, err, strings.TrimSpace(string(said)))
	}
	g.Notes.add("started %s", gatewayUnit)
	return nil
}

// curveArguments returns the flags of serve that a name in Curve's spelling stands for. They override the settings. It
// returns nil if nothing names a CurveBS cluster, so that the gateway has volumes of its own.
func (h Host) curveArguments(name curvetab.Image, controlPath string) (args []string, err error) {
	if !name.IsCurves() {
		return nil, nil
	}
	set := func(flags ...string) bool {
		return slices.ContainsFunc(flags, func(flag string) bool {
			return !slices.Contains([]string{"", "false", "0"}, h.Setting(flag))
		})
	}
	mds, conf, err := h.clusterOfName(name.Absolute())
	switch configured := set("curve-mds", "curve-conf"); {
	case name.Conf == "" && configured: // serve reads the same settings
	case err != nil && !configured && set("data-dir", "mds", "memory"): // the name then means a volume of that store
		return nil, nil
	case err != nil:
		return nil, plain.UsageErrorf("the cluster of the name: %v", err)
	case len(mds) == 0, name.Conf == "" && set("mds", "memory"):
		return nil, nil
	case set("curve-mds"):
		args = []string{"--curve-conf=" + conf, "--curve-mds="}
	default:
		args = []string{"--curve-conf=" + conf}
	}
	args = append(args, "--curve-user="+name.User)
	switch password := set("curve-password-file"); {
	case name.User == curvebs.Root && !password:
		return nil, plain.UsageErrorf("the CurveBS user root has a password: name its file in CURVE_CURVE_PASSWORD_FILE, or as curve_password_file in the configuration file")
	case name.User != curvebs.Root && password:
		args = append(args, "--curve-password-file=")
	}
	if !set("data-dir", "mds") { // not ./data, wherever a script happens to run
		args = append(args, "--data-dir="+controlPath+".data")
	}
	return args, nil
}

// gatewayEnv are the variables that set this program's flags.
func gatewayEnv(env []string) (settings []string) {
	for _, v := range env {
		if strings.HasPrefix(v, "CURVE_") {
			settings = append(settings, v)
		}
	}
	return settings
}

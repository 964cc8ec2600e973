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

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/process"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/curvetab"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/store"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

const (
	// gatewayStart is how long a gateway that map starts may take until it serves.
	gatewayStart = 60 * time.Second
	gatewayPoll  = 20 * time.Millisecond
	// probeTimeout bounds one health check of a gateway.
	probeTimeout = time.Second
)

// Host has the settings of this machine that matter for block devices.
type Host struct {
	// Tab is the path of the table of devices to map at boot.
	Tab string
	// ConfigFile is for a gateway that Map starts; "" is the default file.
	ConfigFile string
	// Setting returns what such a gateway would have for a flag, from the environment or the file. It is required.
	Setting func(flag string) string
}

// ensureGateway starts a gateway in the background if none answers on the control socket.
// It has the environment and the configuration file of this command, and the user and cluster
// of a name in Curve's spelling.
func (h Host) ensureGateway(ctx context.Context, g Gateway, name curvetab.Image) error {
	address := g.Address
	path, err := control.SocketPath(address)
	if err != nil {
		return err
	}
	if isRunning(ctx, address) {
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	args := []string{"serve", "--control", address}
	if h.ConfigFile != "" {
		args = append(args, "--config", h.ConfigFile)
	}
	forName, err := h.curveArguments(name, path)
	if err != nil {
		return err
	}
	if len(forName) == 0 && h.ConfigFile == "" && len(gatewayEnv(os.Environ())) == 0 && isUnitsSocket(ctx, path) {
		return startUnit(ctx, g)
	}
	args = append(args, forName...)
	logPath := path + ".log"
	child, err := process.Start(program, args, dir, logPath, gatewayEnv(os.Environ())...)
	if err != nil {
		return fmt.Errorf("start a gateway: %w", err)
	}
	g.Notes.add("started a gateway, pid %d, that logs to %s", child.PID, logPath)
	if forName != nil {
		g.Notes.add("it serves CurveBS: %s", plain.Name(strings.Join(forName, " ")))
	}
	return awaitGateway(ctx, address, child, logPath)
}

// gatewayUnit is the unit of the package, and unitsSocket the control socket of its gateway.
const gatewayUnit, unitsSocket = "curve-nbd.service", "/run/curve-nbd/control.sock"

// isUnitsSocket reports whether systemd has a gateway for a control socket. A gateway that is started beside that unit
// would take its socket and its data directory, and nobody would restart it or unmap its devices at shutdown.
func isUnitsSocket(ctx context.Context, path string) bool {
	if _, err := os.Stat("/run/systemd/system"); err != nil || path != unitsSocket || os.Geteuid() != 0 {
		return false
	}
	state, _ := exec.CommandContext(ctx, "systemctl", "show", "--value", "--property", "LoadState", gatewayUnit).Output()
	return strings.TrimSpace(string(state)) == "loaded"
}

func startUnit(ctx context.Context, g Gateway) error {
	if said, err := exec.CommandContext(ctx, "systemctl", "start", "--quiet", gatewayUnit).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s does not start (%v): %s; see `journalctl -u curve-nbd`", control.ErrUnreachable, gatewayUnit, err, strings.TrimSpace(string(said)))
	}
	g.Notes.add("started %s", gatewayUnit)
	return nil
}

// curveArguments returns the flags of serve that a name in Curve's spelling stands for. They beat the settings.
// It returns nil if nothing names a CurveBS cluster, so that the gateway has volumes of its own.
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
	case err != nil && !configured && set("data-dir", "mds", "memory"): // see checkCluster
		return nil, nil
	case err != nil:
		return nil, usage.Errorf("the cluster of the name: %v", err)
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
		return nil, usage.Errorf("the CurveBS user root has a password: name its file in CURVE_CURVE_PASSWORD_FILE, or as curve_password_file in the configuration file")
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

// isRunning says whether there is a gateway to send a request to. One that accepts the connection but lets the health
// check time out is only slow: a second gateway could not take its socket, so the request must wait for it.
func isRunning(ctx context.Context, address string) bool {
	began := time.Now()
	return serves(ctx, address) || time.Since(began) >= probeTimeout
}

// serves says whether a gateway answers and takes new work.
func serves(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	client, err := control.Dial(ctx, address)
	if err != nil {
		return !errors.Is(err, control.ErrUnreachable)
	}
	defer client.Close()
	ok, err := client.Serving(ctx)
	return err == nil && ok
}

// awaitGateway waits until this gateway serves, or another one that was quicker.
func awaitGateway(ctx context.Context, address string, child *process.Child, logPath string) error {
	ctx, cancel := context.WithTimeout(ctx, gatewayStart)
	defer cancel()
	ticker := time.NewTicker(gatewayPoll)
	defer ticker.Stop()
	exited := child.Exited
	for {
		if serves(ctx, address) {
			return nil
		}
		select {
		case <-exited:
			if exited = nil; !serves(ctx, address) {
				return fmt.Errorf("%w: the gateway that was started ended with exit code %d; see %s", control.ErrUnreachable, child.ExitCode, logPath)
			}
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("%w: the gateway that was started does not serve after %v; see %s", control.ErrUnreachable, gatewayStart, logPath)
		}
	}
}

// checkGateway refuses a name in Curve's spelling that is of another user or cluster than the gateway's.
// asCurve says that the name is in that spelling, and the gateway serves CurveBS.
func (h Host) checkGateway(deadline context.Context, g Gateway, gw *control.Client, n curvetab.Image) (asCurve bool, err error) {
	if !n.IsCurves() {
		return false, nil
	}
	served, err := CurveBSOf(deadline, gw)
	if err == nil {
		err = h.checkCluster(deadline, n, served)
	}
	if err == nil && served == nil {
		g.Notes.add("note: this gateway does not serve CurveBS, so the name means its own volume %s; "+
			"for CurveBS, stop it, and write :CLIENT.CONF behind the name or put the file at %s", plain.Name(n.Volume), defaultCurveConf)
	}
	return served != nil, err
}

// checkCluster is checkGateway for a gateway that serves a cluster, or for nil none.
func (h Host) checkCluster(deadline context.Context, n curvetab.Image, served *controlpb.CurveBS) error {
	const help = "a gateway has one cluster and one user: stop this one if it is not needed (`status` shows its PID), or give --control unix:PATH of another one, which map starts if it does not run"
	mds, source, err := h.clusterOfName(n)
	switch {
	case served == nil && n.Conf != "" && err == nil:
		return fmt.Errorf("%s names a CurveBS cluster, and this gateway serves volumes of its own: write only the name for one of those; %s",
			n.Conf, help)
	case served == nil: // scripts may keep Curve's spelling after a move to our own store
		return nil
	case err != nil:
		return usage.Errorf("the cluster of the name: %v", err)
	case n.User != served.User:
		return fmt.Errorf("the name is of user %q, and this gateway serves user %q; %s", n.User, served.User, help)
	case len(mds) > 0 && !isCluster(deadline, mds, served):
		return fmt.Errorf("by %s the name is on the cluster at %s, and this gateway serves the one at %s; %s",
			source, strings.Join(mds, ","), strings.Join(served.Mds, ","), help)
	}
	return nil
}

// defaultCurveConf is where Curve's tools find the cluster of a name without a client.conf.
const defaultCurveConf = "/etc/curve/client.conf"

// clusterOfName returns the MDS that the name means, and what says so: its client.conf, the settings, or Curve's
// default file. It returns none if nothing does.
func (h Host) clusterOfName(n curvetab.Image) (mds []string, source string, err error) {
	conf := n.Conf
	if conf == "" {
		if mds := h.Setting("curve-mds"); mds != "" {
			return strings.Split(strings.ReplaceAll(mds, " ", ""), ","), "the setting curve_mds", nil
		}
		conf = h.Setting("curve-conf")
	}
	if conf == "" {
		if _, missing := os.Stat(defaultCurveConf); missing != nil {
			return nil, "", nil
		}
		conf = defaultCurveConf
	}
	mds, err = curvebs.ReadConf(conf)
	return mds, conf, err
}

// isCluster says whether the addresses are known to belong to a gateway's cluster.
func isCluster(ctx context.Context, mds []string, served *controlpb.CurveBS) bool {
	if slices.ContainsFunc(mds, func(address string) bool { return slices.Contains(served.Mds, address) }) {
		return true
	}
	// The same MDS may have other addresses. Every user may ask for the id, and only root needs a password.
	cluster, about, err := store.ConnectCurveBS(ctx, curvebs.Options{MDS: mds, User: "nobody"})
	return err == nil && cluster.Close() == nil && about.ClusterID == served.ClusterId
}

// Rename renames a volume, also in the table of devices to map at boot.
func Rename(ctx context.Context, g Gateway, h Host, name, newName string) (backend.VolumeInfo, error) {
	return Call(ctx, g, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		before, err := gw.Volume(deadline, name)
		if err != nil {
			return before, err
		}
		served, err := CurveBSOf(deadline, gw)
		if err != nil {
			return before, err
		}
		v, err := gw.RenameVolume(deadline, name, newName)
		if err != nil {
			return v, err
		}
		if err := h.renameInTab(deadline, served, before, v); err != nil {
			return v, fmt.Errorf("it is %s now, but will be looked for under its old name at boot: %w", v.Name, err)
		}
		return v, nil
	})
}

// renameInTab renames the volume in the table of devices to map at boot. It writes only a
// table that has the volume: most users may not write it.
func (h Host) renameInTab(deadline context.Context, served *controlpb.CurveBS, before, after backend.VolumeInfo) error {
	rename := func(image string) string {
		name, err := curvetab.ParseImage(image)
		if err != nil || strings.TrimPrefix(name.Volume, "/") != before.Name || name.IsCurves() && h.checkCluster(deadline, name, served) != nil {
			return image
		}
		if served == nil { // on CurveBS, user and cluster stay
			name = curvetab.Image{}
		}
		name.Volume = after.Name
		return name.String()
	}
	if t, err := curvetab.Read(h.Tab); err != nil || !t.Rename(rename) {
		return err
	}
	return curvetab.Edit(h.Tab, func(t *curvetab.Table) { t.Rename(rename) })
}

// checkUnmap refuses a name in Curve's spelling that is of another user or cluster. The name that a device was
// mapped by is always right, whatever has become of its client.conf.
func (h Host) checkUnmap(deadline context.Context, g Gateway, gw *control.Client, name curvetab.Image) error {
	if !name.IsCurves() {
		return nil
	}
	list, err := gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
	if err != nil || slices.ContainsFunc(list.Devices, func(d *controlpb.Device) bool { return d.Image == name.String() }) {
		return err
	}
	_, err = h.checkGateway(deadline, g, gw, name)
	return err
}

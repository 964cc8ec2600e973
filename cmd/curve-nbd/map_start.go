package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/process"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/curvetab"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway/control"
)

const (
	// gatewayStart is how long a gateway that map starts may take until it serves.
	gatewayStart = 60 * time.Second
	gatewayPoll  = 20 * time.Millisecond
)

// ensureGateway starts a gateway in the background if none answers on the control socket.
// It has the environment and the configuration file of this command, and the user and cluster
// of a name in Curve's spelling.
func ensureGateway(ctx *cli.Context, name curvetab.Image) error {
	address := ctx.String("control")
	path, err := control.SocketPath(address)
	if err != nil {
		return err
	}
	if serves(ctx.Context, address) {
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
	if config := ctx.String("config"); ctx.IsSet("config") {
		args = append(args, "--config", config)
	}
	forName, err := curveArguments(ctx, name, path)
	if err != nil {
		return err
	}
	args = append(args, forName...)
	logPath := path + ".log"
	child, err := process.Start(program, args, dir, logPath, gatewayEnv(os.Environ())...)
	if err != nil {
		return fmt.Errorf("start a gateway: %w", err)
	}
	fmt.Fprintf(ctx.App.ErrWriter, "started a gateway, pid %d, that logs to %s\n", child.PID, logPath)
	if forName != nil {
		fmt.Fprintf(ctx.App.ErrWriter, "it serves CurveBS: %s\n", plain.Name(strings.Join(forName, " ")))
	}
	return awaitGateway(ctx.Context, address, child, logPath)
}

// curveArguments returns the flags of serve that a name in Curve's spelling stands for. They beat the settings.
// It returns nil if nothing names a CurveBS cluster, so that the gateway has volumes of its own.
func curveArguments(ctx *cli.Context, name curvetab.Image, controlPath string) (args []string, err error) {
	if !name.IsCurves() {
		return nil, nil
	}
	set := func(flags ...string) bool {
		return slices.ContainsFunc(flags, func(flag string) bool {
			return !slices.Contains([]string{"", "false", "0"}, cmdline.Setting(ctx, flag))
		})
	}
	mds, conf, err := clusterOfName(ctx, name.Absolute())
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
		return nil, usage.Errorf("the CurveBS user root has a password: name its file in %s, or as curve_password_file in the configuration file", cmdline.Env("curve-password-file")[0])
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

// serves says whether a gateway answers and takes new work.
func serves(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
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

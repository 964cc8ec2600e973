package main

import (
	"cmp"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver"
	"github.com/opencurve/curve-nbd/pki"
)

// csiTimeout bounds one call to the gateway. Kubernetes usually gives up earlier, and repeats its own call.
const csiTimeout = 10 * time.Minute

func csiCommand() *cli.Command {
	return &cli.Command{
		Name:  "csi",
		Usage: "give Kubernetes the volumes of a gateway",
		Description: `Serves the Container Storage Interface as the driver ` + csidriver.Name + `, beside a gateway.
It stores no state, and may be restarted while pods use their volumes. The Helm chart runs it.

   curve-nbd csi --endpoint unix:/csi/csi.sock --node-id node1`,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "endpoint", Usage: "listen on `unix:PATH` (required)"},
			&cli.StringFlag{Name: "node-id", Usage: "this node is `NAME`", DefaultText: "the host's name"},
			&cli.StringFlag{Name: "directory", Usage: "name the volumes `NAME`/...", Value: "csi"},
			&cli.StringFlag{Name: "pod-dir", Usage: "refuse to start unless mounts reach kubelet, whose directory for this pod is `DIR`"},
			controlFlag("ask the gateway at `unix:PATH`"), cmdline.ConfigFlag(),
		}, logFlags()...),
		Action: serveCSI,
	}
}

func serveCSI(ctx *cli.Context) error {
	log, logErr := newLogger(ctx)
	path, pathErr := control.SocketPath(ctx.String("endpoint"))
	if err := cmp.Or(required(ctx, "endpoint"), pathErr, logErr, csidriver.CheckDirectory(ctx.String("directory"))); err != nil {
		return err
	}
	if dir := ctx.String("pod-dir"); dir != "" {
		if err := csidriver.CheckPodDir(dir); err != nil {
			return err
		}
	}
	on, err := control.ListenUnix(path, control.SocketMode)
	if err != nil {
		return err
	}
	running, stop := untilSignal(ctx)
	defer stop()
	say(ctx, "listening csi unix:%s", path)
	return csidriver.Serve(running, on, csidriver.Options{
		Gateway: admin.Gateway{Address: ctx.String("control"), Timeout: csiTimeout},
		NodeID:  cmp.Or(ctx.String("node-id"), pki.HostName()), Directory: ctx.String("directory"), Version: buildVersion().Version, Log: log,
	})
}

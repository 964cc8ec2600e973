package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/daemon/background"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

const defaultDataDir = "./data"

func serveCommand() *cli.Command {
	return &cli.Command{
		Name:  "serve",
		Usage: "run a gateway",
		Description: `Offers every volume of a data directory, or of a cluster, as an NBD export, and
those that are logical units of targets over iSCSI or NVMe/TCP if asked to, until SIGTERM
or Ctrl-C: then it stops accepting, finishes and flushes what is in flight, and
exits with 0. A second signal, a second or more later, stops it at once, with 1.

   curve-nbd serve
   curve-nbd serve --data-dir /var/lib/curve-nbd \
      --nbd-listen unix:/run/curve-nbd/nbd.sock,tcp:127.0.0.1:10809 \
      --http-listen 127.0.0.1:9480
   curve-nbd serve --mds 10.0.0.1:6700 --nbd-listen unix:/run/curve-nbd/nbd.sock
   curve-nbd serve --memory --nbd-listen tcp:127.0.0.1:0   # a scratch gateway
   curve-nbd serve --iscsi-listen 127.0.0.1:3260           # targets too: see curve-nbd target
   curve-nbd serve --nvme-listen 127.0.0.1:4420            # those whose names begin with nqn.

With --curve-mds or --curve-conf it offers the volumes of a CurveBS cluster instead. Then
--data-dir keeps only records, such as targets and schedules; with --mds, gateways share them.

   curve-nbd serve --curve-mds 10.0.0.1:6666,10.0.0.2:6666 --curve-user alice
   curve-nbd serve --curve-conf /etc/curve/client.conf --curve-user alice

To upgrade a gateway, start the new program with the same flags and --replace: the running one
finishes what it has in flight, hands its block devices over and exits, and
their users notice a pause of some milliseconds, or of about a second on CurveBS.
A request that cannot complete delays the hand-over by up to --drain-timeout.

   curve-nbd serve --data-dir /var/lib/curve-nbd --replace

Under systemd (curve-nbd.service comes with the package) that is systemctl reload.
It is told when the gateway serves and when it stops, which process is the
gateway's after --replace, and, if its watchdog asks, that the gateway answers.

A listen address with port 0 picks a free port; the lines "listening ..." on
stderr say which. HTTP has /metrics (Prometheus), /healthz and /readyz, for everybody.

Without a certificate, NBD and the web page admit only some users of this machine:
root, the gateway's user, --control-group, and the group of an NBD address or of
--page-group. Those whom NBD admits may use every volume.

   curve-nbd serve --nbd-listen 'unix:/run/curve-nbd/nbd.sock?group=kvm'
   curve-nbd serve --nbd-listen 'tcp:127.0.0.1:10809?group=kvm'

NBD clients from the network encrypt and need a certificate: see curve-nbd cert.
iSCSI and NVMe have access lists and CHAP, and no encryption.`,
		Flags: slices.Concat(serveFlags(), curveFlags(), tlsFlags(), []cli.Flag{linkModeFlag(), tokenFlag("join")}, logFlags()),
		Action: func(ctx *cli.Context) error {
			if ctx.Bool(backgroundFlag) {
				return background.Serve(ctx.Context, withoutBackground(os.Args[1:]), ctx.String("control"), ctx.App.ErrWriter)
			}
			return runServer(ctx, func(running context.Context, shared daemon.Config) error {
				c, err := gatewayConfig(ctx, shared)
				if err != nil {
					return err
				}
				return daemon.RunGateway(running, c)
			})
		},
	}
}

func serveFlags() []cli.Flag {
	return []cli.Flag{
		setting("data-dir", defaultDataDir, "keep volumes in `DIR`"),
		mdsFlag("keep volumes in the cluster whose MDS is at `ADDR`,... (instead of --data-dir)"),
		optional[string]("mds-cache", "keep the addresses of all MDS in `FILE`; in the configuration file, this adds them to mds", ""),
		optional[string]("owner", "hold volumes of a cluster as `NAME`, unique to this gateway", "a name that the gateway chooses and keeps"),
		setting("take-over", false, "open volumes of a cluster even if another gateway has them open, which loses them"),
		optional[time.Duration]("io-deadline", "fail a request that a cluster has not served after `D`; 0 waits for as long as it takes", "0"),
		setting("memory", false, "keep volumes in RAM, lost at exit (instead of --data-dir)"),
		setting("recycle-keep", embedded.DefaultRecycleKeep, "keep removed volumes for `D`; 0 frees them at once"),
		maxLockFlag(),
		optional[[]string]("nbd-listen", "serve NBD on `ADDR`,...: unix:PATH[?mode=M&group=G] or tcp:HOST:PORT[?group=G]", "nbd.sock beside the control socket"),
		optional[[]string]("iscsi-listen", "serve iSCSI targets on `HOST:PORT`,...; 0.0.0.0 is all of IPv4, [::] all there is", "off"),
		setting("iscsi-portal-group", 1, "be portal group `N`; unless this is given, a cluster assigns each gateway its own"),
		optional[[]string]("nvme-listen", "serve NVMe/TCP subsystems on `HOST:PORT`,...; the usual port is 4420", "off"),
		optional[int]("nvme-portal-group", "be portal group `N` for NVMe, up to 63", "that of --iscsi-portal-group if given, else assigned"),
		optional[[]string]("portal-advertise", "behind NAT: tell iSCSI and NVMe hosts to connect to `IP[:PORT]`,...: one for all listeners, or one for each", "the listeners' own"),
		optional[string]("forward-listen", "take the iSCSI and NVMe commands that other gateways forward on `HOST:PORT`, or off", fmt.Sprintf("port %d, or a free one, on the network of the MDS", daemon.ForwardPort)),
		httpListenFlag(),
		optional[string]("api-listen", "take commands and JSON calls over HTTPS on `HOST:PORT`, from the holders of certificates", "off"),
		optional[string]("page-group", "let the members of `GROUP` see the web page from this machine", ""),
		controlFlag("listen for the other commands on `unix:PATH`"),
		optional[string]("control-group", "let the members of `GROUP` use the control socket, which gives them the rights of the gateway's user", ""),
		&cli.BoolFlag{Name: "replace", Usage: "take over from the gateway that runs on the control socket, if one does"},
		&cli.BoolFlag{Name: backgroundFlag, Usage: "return once the gateway serves, as a process of its own that \"curve-nbd stop\" ends; it logs to stderr or, if that is a pipe, beside the control socket"},
		setting("read-only", false, "refuse every write, and write nothing to the data directory, which may be on a read-only disk"),
		openChunksFlag(),
		scrubEveryFlag("read and verify all of the data directory once in `D`"),
		setting("max-connections", nbd.DefaultMaxConnections, "at most `N` clients on each address"),
		setting("max-inflight-requests", int64(gateway.DefaultMaxRequests), "at most `N` requests in flight, all clients together"),
		setting("max-inflight-bytes", plain.Size(gateway.DefaultMaxBytes), "at most `SIZE` of payload in flight, all clients together"),
		setting("handshake-timeout", nbd.DefaultHandshakeTimeout, "drop an NBD client that is silent for `D` in the handshake, and an initiator that has not logged in by then"),
		setting("stall-timeout", nbd.DefaultStallTimeout, "drop a client that makes no progress in mid-message for `D`"),
		setting("drain-timeout", daemon.DefaultDrainTimeout, "cut clients off when requests are still in flight `D` after the signal"),
		cmdline.ConfigFlag(),
	}
}

// gatewayConfig reads the flags of serve.
func gatewayConfig(ctx *cli.Context, shared daemon.Config) (c daemon.GatewayConfig, err error) {
	group := ctx.Int("iscsi-portal-group")
	c = daemon.GatewayConfig{
		Config: shared, Control: ctx.String("control"), Replace: ctx.Bool("replace"), TakeOver: ctx.Bool("take-over"),
		ControlGroup: ctx.String("control-group"), PageGroup: ctx.String("page-group"), APIListen: ctx.String("api-listen"),
		NBDListen: ctx.StringSlice("nbd-listen"), NBDTLS: ctx.String("nbd-tls"), ISCSIListen: ctx.StringSlice("iscsi-listen"),
		PortalAdvertise: ctx.StringSlice("portal-advertise"), ForwardListen: ctx.String("forward-listen"),
		MaxConnections: ctx.Int("max-connections"), MaxRequests: ctx.Int64("max-inflight-requests"), IODeadline: ctx.Duration("io-deadline"),
		HandshakeTimeout: ctx.Duration("handshake-timeout"), StallTimeout: ctx.Duration("stall-timeout"), DrainTimeout: ctx.Duration("drain-timeout"),
	}
	// The file's cache belongs to the file's cluster, and a flag may name another one.
	if cmdline.FromFile(ctx, "mds") || !cmdline.FromFile(ctx, "mds-cache") {
		c.MDSCache = ctx.String("mds-cache")
	}
	if c.Store, err = storeOf(ctx); err != nil {
		return c, err
	}
	if group < 1 || group > 65535 {
		return c, plain.UsageErrorf("--iscsi-portal-group %d: give 1 to 65535, another one for each gateway of a cluster", group)
	}
	if ctx.IsSet("iscsi-portal-group") {
		c.PortalGroup = uint16(group)
	}
	group = cmp.Or(ctx.Int("nvme-portal-group"), int(c.PortalGroup))
	c.NVMeListen, c.NVMePortalGroup = ctx.StringSlice("nvme-listen"), uint16(group)
	if len(c.NVMeListen) > 0 && (group < 0 || group > daemon.MaxNVMePortalGroup) {
		return c, plain.UsageErrorf("NVMe has no portal group %d: give --nvme-portal-group 1 to %d, another one for each gateway of a cluster", group, daemon.MaxNVMePortalGroup)
	}
	if c.MaxBytes, err = plain.ParseSize("--max-inflight-bytes", ctx.String("max-inflight-bytes")); err != nil {
		return c, err
	}
	// The daemon would take 0 for the default.
	for _, flag := range []string{"max-connections", "max-inflight-requests", "handshake-timeout", "stall-timeout", "drain-timeout"} {
		if text := fmt.Sprint(ctx.Value(flag)); strings.HasPrefix(text, "-") || strings.HasPrefix(text, "0") {
			return c, plain.UsageErrorf("--%s %s: give a value above zero", flag, text)
		}
	}
	if c.IODeadline < 0 {
		return c, plain.UsageErrorf("--io-deadline %s: give 0, for never, or more", c.IODeadline)
	}
	return c, nil
}

const backgroundFlag = "background"

// withoutBackground is a command line of serve without the flag that brought it here.
func withoutBackground(words []string) (rest []string) {
	for _, word := range words {
		if name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "="); !strings.HasPrefix(word, "-") || name != backgroundFlag {
			rest = append(rest, word)
		}
	}
	return rest
}

package main

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
	"github.com/opencurve/curve-nbd/operate/host/systemd"
)

func mapCommand() *cli.Command {
	return &cli.Command{
		Name:      "map",
		Usage:     "attach a volume as a block device",
		ArgsUsage: "VOLUME | --all",
		Args:      true,
		Description: `Attaches a volume to the kernel as /dev/nbdN, and prints that name, alone on stdout,
once the device is usable. If the udev rule of curve-nbd is installed, the device is also
/dev/curve/VOLUME, and its first partition /dev/curve/VOLUME-part1. It stays until unmap:
while no gateway runs its requests wait, and the next gateway serves them.

If no gateway answers on the control socket, the command starts one in the background,
with the settings of the environment (CURVE_DATA_DIR, CURVE_MDS, ...) and of the
configuration file. Where the package's unit would be that gateway, it starts the unit.

   DEV=$(curve-nbd map pg-data)
   mkfs.ext4 $DEV && mount $DEV /mnt
   curve-nbd map pg-data --device /dev/nbd3 --connections 4
   curve-nbd map image --block-size 4096   # for an MBR with sectors of that size
   curve-nbd map pg-data --boot   # map it at every boot, too
   curve-nbd map --all            # all that are mapped at boot, with their mounts

Map the disk of a virtual machine with --guest. The host then makes no partitions of it, and
neither uses its labels nor activates its LVM or RAID. --standby includes --guest.

For the live migration of a virtual machine, map its disk with --standby on both hosts. This is
no shared disk: the first write on the second host takes the volume over, and the device on the
first host then fails all requests until it is unmapped. Use such devices with O_DIRECT only.

Kernels before Linux 4.12 have no netlink interface for the nbd driver, and containers with
a network of their own do not see it: --try-ioctl attaches the device by ioctl there. Such a
device ends with its gateway, "serve --replace" is refused while there is one, and --timeout
has no effect.

Curve's spelling cbd:pool//pg-data_alice_[:CLIENT.CONF] names the volume pg-data of the user
alice on CurveBS. The cluster is that of the file, of the settings, or of
/etc/curve/client.conf. One gateway maps the volumes of any users and clusters. As with
Curve's tool, such a device is mapped at boot too, --timeout without a unit is
--reattach-timeout in seconds, and --no-exclusive lets several machines write the volume.

Exit code 5 means that the volume is mapped already, 4 that the device is taken or the volume
is open elsewhere.`,
		Flags: clientFlags(
			&cli.StringFlag{Name: "device", Usage: "use `/dev/nbdN`", DefaultText: "any that is free"},
			&cli.BoolFlag{Name: "read-only", Usage: "refuse writes"},
			&cli.BoolFlag{Name: "guest", Usage: "the disk is a virtual machine's: keep the host from looking into it"},
			&cli.BoolFlag{Name: "standby", Usage: "for live migration: attach while another machine has the volume, and take it over with the first write"},
			&cli.IntFlag{Name: "connections", Usage: "`N` connections between kernel and gateway", Value: device.DefaultConnections},
			&cli.Int64Flag{
				Name: "block-size", Usage: "logical blocks of `N` bytes, 512 to 4096",
				DefaultText: "that of the GPT on the volume, else the volume's",
			},
			&cli.DurationFlag{
				Name: "timeout", Usage: "after a crash of the gateway, send requests again that were not answered for `D`",
				DefaultText: fmt.Sprintf("%v, with several connections %v", device.DefaultTimeout(1), device.DefaultTimeout(2)),
			},
			&cli.DurationFlag{
				Name: "reattach-timeout", Usage: "fail requests that no gateway has answered for `D`",
				Value: device.DefaultReattach, DefaultText: "a year",
			},
			&cli.BoolFlag{Name: "boot", Usage: "map the device at every boot, too: add it to the table"},
			&cli.BoolFlag{Name: "all", Usage: "map all devices of the table that are not mapped yet"},
			&cli.DurationFlag{Name: "retry", Usage: "with --all, try for `D` again what may work later", DefaultText: "0"},
			&cli.BoolFlag{Name: "until-done", Usage: "with --all, try every device until it works, and then start the systemd units that have waited for it"},
			tabFlag(),
			&cli.BoolFlag{Name: "no-start", Usage: "do not start a gateway when none runs"},
			&cli.BoolFlag{Name: "try-ioctl", Usage: "attach by ioctl if the kernel has no netlink interface for nbd"},
			&cli.BoolFlag{Name: "try-netlink", Usage: "Curve's name for --try-ioctl: netlink first, then ioctl"},
			&cli.StringFlag{Name: "nebd-conf", Usage: "accept Curve's `FILE`, and ignore it: there is no NEBD"},
			&cli.BoolFlag{Name: "no-exclusive", Usage: "allow a volume more than one device; with a cbd: name on CurveBS, also on several machines"},
			&cli.StringFlag{Name: "nbds_max", Aliases: []string{"nbds-max"}, Usage: "load the nbd module with `N` devices, if it is not loaded yet"},
			&cli.StringFlag{Name: "max_part", Aliases: []string{"max-part"}, Usage: "load the nbd module with `N` partitions a device, if it is not loaded yet"},
		),
		BashComplete: completeVolumes,
		Action:       mapVolume,
	}
}

func tabFlag() cli.Flag {
	return setting("tab", curvetab.DefaultPath, "the table of devices to map at boot is `FILE`")
}

// hostOf reads the settings of this machine for block devices.
func hostOf(ctx *cli.Context) admin.Host {
	h := admin.Host{Tab: ctx.String("tab"), Setting: func(flag string) string { return cmdline.Setting(ctx, flag) }}
	if ctx.IsSet("config") {
		h.ConfigFile = ctx.String("config")
	}
	return h
}

func mapVolume(ctx *cli.Context) error {
	g := gatewayOf(ctx, "control")
	o := admin.MapOptions{
		Host: hostOf(ctx), Start: !ctx.Bool("no-start"), Boot: ctx.Bool("boot"), Retry: ctx.Duration("retry"), UntilDone: ctx.Bool("until-done"),
		Mapped: func(d *controlpb.Device) error {
			_, err := fmt.Fprintln(ctx.App.Writer, d.Path)
			return err
		},
	}
	if ctx.Bool("all") {
		if _, err := cmdline.Arguments(ctx); err != nil {
			return err
		}
		if ctx.Bool("guest") {
			return plain.UsageErrorf("--guest does not go with --all: give the option guest in each line of %s", o.Tab)
		}
		err := admin.MapAll(ctx.Context, g, o)
		status := "All volumes of the table are mapped."
		if err != nil {
			status = "FAILED: " + plain.Name(strings.ReplaceAll(err.Error(), "\n", "; "))
		}
		systemd.Status(status)
		return err
	}
	args, err := cmdline.Arguments(ctx, "VOLUME")
	if err != nil {
		return err
	}
	for _, flag := range []string{"timeout", "reattach-timeout"} {
		if d := ctx.Duration(flag); ctx.IsSet(flag) && d <= 0 || d > device.MaxReattach {
			return plain.UsageErrorf("--%s %v: give more than 0, at most %v", flag, d, device.MaxReattach)
		}
	}
	if ctx.Int("connections") < 1 {
		return plain.UsageErrorf("--connections %d: give 1 or more", ctx.Int("connections"))
	}
	if ctx.IsSet("nebd-conf") {
		say(ctx, "note: --nebd-conf is ignored, as there is no NEBD: to choose a cluster, write :CLIENT.CONF behind the cbd: name")
	}
	d, err := admin.Map(ctx.Context, g, &controlpb.MapVolumeRequest{
		Volume: args[0], Device: ctx.String("device"), ReadOnly: ctx.Bool("read-only"), Connections: int32(ctx.Int("connections")),
		BlockBytes: ctx.Int64("block-size"), Shared: ctx.Bool("no-exclusive"), TryIoctl: ctx.Bool("try-ioctl") || ctx.Bool("try-netlink"),
		TimeoutNs: int64(ctx.Duration("timeout")), ReattachTimeoutNs: int64(ctx.Duration("reattach-timeout")),
		NbdsMax: ctx.String("nbds_max"), MaxPart: ctx.String("max_part"), Standby: ctx.Bool("standby"), Guest: ctx.Bool("guest"),
	}, o)
	switch {
	case err != nil, ctx.Bool("read-only"):
	case ctx.Bool("no-exclusive") && d.CurveCluster != "" && d.Image != "":
		say(ctx, "warning: with --no-exclusive, nothing fences this device or orders the writes of several machines: use a cluster file system, or O_DIRECT with locks of your own")
	default:
		noteAtGateway(ctx, noteUnrecognised)
	}
	return err
}

func unmapCommand() *cli.Command {
	return &cli.Command{
		Name:      "unmap",
		Usage:     "detach the block device of a volume",
		ArgsUsage: "DEVICE|VOLUME | --all",
		Args:      true,
		Description: `Writes the kernel's cache of the device back, detaches the device, and returns when it
is gone. Fails with exit code 4 while the device is in use, and says by what: mounts of it
or its partitions, swap, device mapper, md, or processes that have it open.

   curve-nbd unmap /dev/nbd0
   curve-nbd unmap pg-data
   curve-nbd unmap --force pg-data   # even if in use: its users get errors
   curve-nbd unmap --unmount pg-data # first take down all that is built on it
   curve-nbd unmap --all             # as at shutdown: they are mapped again at boot

A device that is unmapped by its name, or by its volume's, is not mapped at boot any more.`,
		Flags: clientFlags(
			&cli.BoolFlag{Name: "all", Usage: "unmap every device of the gateway"},
			tabFlag(),
			&cli.BoolFlag{Name: "unmount", Usage: "first take down its mounts, swap, LUKS, LVM, md and loop devices, and wait for their users"},
			&cli.BoolFlag{Name: "force", Aliases: []string{"f"}, Usage: "detach it even if it is in use, and lose what is not written back"},
			&cli.BoolFlag{Name: "missing-ok", Usage: "succeed when there is nothing to unmap"},
			&cli.UintFlag{Name: "retry_times", Aliases: []string{"retry-times"}, Usage: "as Curve's tool, wait `N` times --sleep_ms for the device to go, if that is longer than --control-timeout", Value: 25},
			&cli.UintFlag{Name: "sleep_ms", Aliases: []string{"sleep-ms"}, Usage: "see --retry_times; `N` milliseconds", Value: 200},
		),
		BashComplete: completeMapped,
		Action:       unmapDevice,
	}
}

// waitAsCurve extends --control-timeout to the time that Curve's flags allow for unmap.
func waitAsCurve(ctx *cli.Context) error {
	ms := min(float64(ctx.Uint("retry_times"))*float64(ctx.Uint("sleep_ms")), float64(device.MaxReattach.Milliseconds()))
	if wait := time.Duration(ms) * time.Millisecond; (ctx.IsSet("retry_times") || ctx.IsSet("sleep_ms")) && wait > ctx.Duration("control-timeout") {
		return ctx.Set("control-timeout", wait.String())
	}
	return nil
}

func unmapDevice(ctx *cli.Context) error {
	if err := waitAsCurve(ctx); err != nil {
		return err
	}
	g := gatewayOf(ctx, "control")
	o := admin.UnmapOptions{Host: hostOf(ctx), Unmount: ctx.Bool("unmount"), Force: ctx.Bool("force"), MissingOK: ctx.Bool("missing-ok")}
	if ctx.Bool("all") {
		if _, err := cmdline.Arguments(ctx); err != nil {
			return err
		}
		return admin.UnmapAll(ctx.Context, g, o)
	}
	args, err := cmdline.Arguments(ctx, "DEVICE|VOLUME")
	if err != nil {
		return err
	}
	return admin.Unmap(ctx.Context, g, args[0], o)
}

func listMappedCommand() *cli.Command {
	return &cli.Command{
		Name:  "list-mapped",
		Usage: "list the block devices of volumes",
		Description: `Lists the devices of this gateway. While a device is "reattaching" its requests wait,
and the list says for what. Without a gateway the list is empty, unless the kernel still
has devices of one: then the exit code is 6.

   curve-nbd list-mapped
   curve-nbd list-mapped -o json`,
		Flags: resultFlags(),
		Action: func(ctx *cli.Context) error {
			devices, err := admin.Mapped(ctx.Context, gatewayOf(ctx, "control"))
			return showOrFail(ctx, mappedList(api.DevicesOf(devices)), err)
		},
	}
}

type mappedList []api.Device

func (l mappedList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"pid", "image", "device", "options", "state", "size", render.Minor("attached since"), "by"})
	for _, d := range l {
		if d.State == device.StateConnecting { // curve-csi uses a device as soon as it is listed
			continue
		}
		state := d.State
		if d.Problem != "" {
			state += ": " + d.Problem
		}
		t.AppendRow(table.Row{d.PID, plain.Name(cmp.Or(d.Image, d.Volume)), d.Path, curvetab.Options(d), state, plain.Size(d.SizeBytes), d.AttachedSince, d.AttachedBy})
	}
}

// claimDeviceCommand is for the gateway's own use.
func claimDeviceCommand() *cli.Command {
	return &cli.Command{
		Name: "claim-device", Hidden: true, ArgsUsage: "DEVICE",
		Usage: "claim a block device, write its cache back, and hold it until stdin ends",
		Description: `The gateway has it done by a process of its own: one that waits for a device in the
kernel cannot be killed, and must not be the one that serves it.

   curve-nbd claim-device /dev/nbd0`,
		Action: func(ctx *cli.Context) error {
			return kernel.Claim(ctx.Args().First(), ctx.App.Reader, ctx.App.Writer)
		},
	}
}

// changeDeviceCommand is for the gateway's own use.
func changeDeviceCommand() *cli.Command {
	return &cli.Command{
		Name: "change-device", Hidden: true, ArgsUsage: "CHANGE",
		Usage: "change a block device of the gateway, such as its size",
		Description: `The gateway has it done by a process of its own: the kernel may wait for the device,
and who waits in the kernel cannot be killed.

   curve-nbd change-device '{"Index": 0, "Backend": "curve-nbd ID pg-data", "Size": 1073741824}'`,
		Action: func(ctx *cli.Context) error {
			return kernel.System{}.Apply(ctx.Args().First())
		},
	}
}

package main

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/attachinfo"
)

func volumeAttachInfoCommand() *cli.Command {
	return &cli.Command{
		Name:      "attach-info",
		Usage:     "print what QEMU, libvirt or an NVMe host needs to use a volume",
		ArgsUsage: "VOLUME",
		Description: `Prints the options for QEMU, or the disk element for libvirt, with the settings for reconnecting,
discard and TLS. It changes nothing. Notes on what else the machine needs go to stderr.
With --via nvme, it prints the commands that connect a Linux host to all gateways.

   curve-nbd volume attach-info vm1-root --for qemu
   curve-nbd volume attach-info vm1-data --for libvirt --device vdc
   curve-nbd volume attach-info vm1-root --for qemu --host store1 --credentials /etc/pki/vm1
   curve-nbd volume attach-info vm1-root --for libvirt --via iscsi
   curve-nbd volume attach-info pg-data --via nvme --host 10.0.0.11`,
		Flags: clientFlags(
			&cli.StringFlag{Name: "for", Usage: "write it for `qemu|libvirt`", Value: "qemu"},
			&cli.StringFlag{Name: "via", Usage: "use the front end `vhost|nbd|iscsi|nvme`", DefaultText: "vhost if the volume has a socket, else nbd"},
			&cli.StringFlag{Name: "host", Usage: "the machine runs on another host, and reaches the gateway as `NAME`"},
			&cli.StringFlag{Name: "device", Usage: "for libvirt: call the disk `NAME`", Value: "vdb"},
			&cli.StringFlag{Name: "credentials", Usage: "for QEMU or an NVMe host: the directory with its certificate, or the file with its CHAP secret, is `PATH`"},
			&cli.StringFlag{Name: "initiator", Usage: "for iSCSI and NVMe: log in as `NAME`", DefaultText: "the first that may see the volume"},
			&cli.StringFlag{Name: "qemu-version", Usage: "write the options of QEMU `VERSION`", DefaultText: "that of this machine"},
		),
		BashComplete: completeVolumes,
		Action:       atGateway(printAttachInfo),
	}
}

func printAttachInfo(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
	route, err := attachinfo.Find(deadline, gw, attachinfo.Request{
		Volume: ctx.Args().First(), Via: attachinfo.Via(ctx.String("via")), Host: ctx.String("host"), Initiator: ctx.String("initiator"),
	})
	if err != nil {
		return err
	}
	var text string
	var notes []string
	switch reader := ctx.String("for"); {
	case route.Via == attachinfo.NVMe && ctx.IsSet("for"):
		err = plain.UsageErrorf("--for %q: QEMU has no client for NVMe/TCP: leave --for out, and connect the host", reader)
	case route.Via == attachinfo.NVMe:
		text, notes, err = attachinfo.NVMeCLI(route, ctx.String("credentials"))
	case reader == "libvirt":
		text, notes, err = attachinfo.Libvirt(route, ctx.String("device"))
	case reader == "qemu":
		qemu := attachinfo.QEMU{Version: cmp.Or(ctx.String("qemu-version"), attachinfo.InstalledQEMU(deadline))}
		if path := ctx.String("credentials"); path != "" {
			qemu.Credentials, _ = filepath.Abs(path) // without a working directory, Options asks for the flag
		}
		text, notes, err = qemu.Options(route)
	default:
		err = plain.UsageErrorf("--for %q: use qemu or libvirt", ctx.String("for"))
	}
	if err != nil {
		return err
	}
	for _, note := range notes {
		say(ctx, "%s", note)
	}
	_, err = fmt.Fprintln(ctx.App.Writer, strings.TrimSpace(text))
	return err
}

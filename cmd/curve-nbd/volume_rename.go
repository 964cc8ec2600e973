package main

import (
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
)

func volumeRenameCommand() *cli.Command {
	return &cli.Command{
		Name:      "rename",
		Aliases:   []string{"mv"},
		Usage:     "give a volume another name",
		ArgsUsage: "NAME NEW-NAME",
		Description: `Data, size and settings stay as they are. Fails with exit code 4 while a client has the
volume open, while it is mapped to a device, and while it is a unit of an iSCSI target;
with exit code 5 when NEW-NAME is taken.

   curve-nbd volume rename pg-data pg-data-old
   curve-nbd volume rename pg-data archive/2026/pg-data

The table of devices to map at boot gets the new name too. Other places that say
/dev/curve/NAME, such as /etc/fstab, you must change yourself.`,
		Flags:        append([]cli.Flag{tabFlag(), outputFlag()}, clientFlags()...),
		BashComplete: completeVolumes,
		Action:       renameVolume,
	}
}

func renameVolume(ctx *cli.Context) error {
	args, err := cmdline.Arguments(ctx, "NAME", "NEW-NAME")
	if err != nil {
		return err
	}
	v, err := admin.Rename(ctx.Context, gatewayOf(ctx, "control"), hostOf(ctx), args[0], args[1])
	if err != nil {
		return err
	}
	return show(ctx, viewOf(v))
}

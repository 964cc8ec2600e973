package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func lunCommand() *cli.Command {
	return &cli.Command{
		Name:  "lun",
		Usage: "offer volumes as logical units of iSCSI targets, or as NVMe namespaces",
		Description: `A logical unit (LUN) is a volume that a target offers under a number. A volume may be a
unit of several targets, and have NBD clients as well: all of them share the data.

   curve-nbd lun add iqn.2026-11.io.curve:vm1 pg-data
   curve-nbd lun list`,
		Subcommands: []*cli.Command{
			lunAddCommand(),
			lunListCommand(),
			lunRmCommand(),
			lunResizeCommand(),
		},
	}
}

const (
	lunFlag      = "lun"
	physicalFlag = "physical-block"
)

func lunAddCommand() *cli.Command {
	return &cli.Command{
		Name:      "add",
		Usage:     "add a volume to a target as a unit",
		ArgsUsage: "IQN VOLUME",
		Description: `Adds a volume under the lowest free number, or under that of --lun. The unit belongs to
this volume, not to its name: a volume that gets the name later does not take its place.
In an NVMe subsystem the number is the namespace id, from 1 on. That of a removed namespace
goes to another volume only when all 1024 have been used.

   curve-nbd lun add iqn.2026-11.io.curve:vm1 pg-data
   curve-nbd lun add iqn.2026-11.io.curve:vm1 images/debian --lun 10 --read-only
   curve-nbd lun add iqn.2026-11.io.curve:vm1 old-guest --physical-block 512

A unit reports physical blocks of 4096 bytes, even where its logical blocks have 512 (512e).
Some initiators refuse such a unit: give it --physical-block 512.

A --removable unit is a drive whose medium initiators can eject. Then nobody can read or
write it through iSCSI until an initiator loads it again, the last initiator logs out, or
another gateway serves it. Both settings are the same for all units of a volume.

A unit has the logical blocks of its volume's other units, or else those of a GPT on the
volume. Without either, it has those of its volume, or 512 bytes on CurveBS.`,
		Flags: resultFlags(
			&cli.IntFlag{Name: lunFlag, Usage: "use number `N`", DefaultText: "the lowest that is free; over NVMe, a new one"},
			&cli.BoolFlag{Name: "read-only", Usage: "refuse writes"},
			&cli.BoolFlag{Name: "removable", Usage: "let initiators eject and load the volume like a medium"},
			&cli.BoolFlag{Name: "single-id", Usage: "report only the NAA identifier, so that scsi_id and multipathd agree on the WWID"},
			&cli.StringFlag{Name: physicalFlag, Usage: "report physical blocks of `512|4096` bytes", DefaultText: "4096"},
			&cli.StringFlag{Name: "block-size", Usage: "logical blocks of `512|4096` bytes", DefaultText: "the GPT's, else the volume's, or 512 on CurveBS"},
		),
		BashComplete: afterTarget(completeVolumes),
		Action: func(ctx *cli.Context) error {
			req := &controlpb.AddUnitRequest{
				Target: ctx.Args().First(), Volume: ctx.Args().Get(1), Number: registry.AnyNumber, ReadOnly: ctx.Bool("read-only"), Removable: ctx.Bool("removable"),
				SingleId: ctx.Bool("single-id"),
			}
			var err error
			if ctx.IsSet(physicalFlag) {
				if req.PhysicalBlockBytes, err = plain.ParseSize(physicalFlag, ctx.String(physicalFlag)); err != nil {
					return err
				}
			}
			if ctx.IsSet("block-size") {
				if req.LogicalBlockBytes, err = plain.ParseSize("--block-size", ctx.String("block-size")); err != nil {
					return err
				}
			}
			if ctx.IsSet(lunFlag) {
				n := ctx.Int(lunFlag)
				if n < 0 || n > iscsi.MaxLUN {
					return plain.UsageErrorf("--lun %d: give a number from 0 to %d", n, iscsi.MaxLUN)
				}
				req.Number = int32(n)
			}
			return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
				u, err := gw.AddUnit(deadline, req)
				if err != nil {
					return err
				}
				list := unitList{api.UnitOf(ctx.Args().First(), u)}
				return showOrFail(ctx, list, admin.AddSizesByName(deadline, gw, list))
			})
		},
	}
}

func lunListCommand() *cli.Command {
	return &cli.Command{
		Name:      "list",
		Aliases:   []string{"ls"},
		Usage:     "list units",
		ArgsUsage: "[IQN]",
		Args:      true,
		Description: `Lists the units of a target, or of all targets. If a unit's volume is gone, recover the
volume or remove the unit.

   curve-nbd lun list
   curve-nbd lun list iqn.2026-11.io.curve:vm1 -o json`,
		Flags:        resultFlags(),
		BashComplete: completeTargets,
		Action: atMostOneArgument(atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			found, err := admin.Targets(deadline, gw, ctx.Args().First())
			if err != nil {
				return err
			}
			list := unitList{}
			for _, t := range found {
				for _, u := range t.Units {
					list = append(list, api.UnitOf(t.Name, u))
				}
			}
			if len(found) == 1 {
				return showOrFail(ctx, list, admin.AddSizesByName(deadline, gw, list))
			}
			return showOrFail(ctx, list, admin.AddSizes(deadline, gw, list))
		})),
	}
}

func lunRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a unit from a target",
		ArgsUsage: "IQN N|VOLUME",
		Description: `Removes the unit with this number or volume, also from the access list; the volume
stays. Fails with exit code 4 while initiators that see the unit are logged in at this
gateway, unless you give --force. Initiators at other gateways are not counted, and lose
the unit.

   curve-nbd lun rm iqn.2026-11.io.curve:vm1 0
   curve-nbd lun rm iqn.2026-11.io.curve:vm1 pg-data`,
		Flags:        clientFlags(&cli.BoolFlag{Name: "force", Aliases: []string{"f"}, Usage: "remove it even if initiators are logged in"}),
		BashComplete: afterTarget(completeUnits),
		Action: atGateway(func(ctx *cli.Context, deadline context.Context, gw *control.Client) error {
			gone, err := gw.RemoveUnit(deadline, &controlpb.RemoveUnitRequest{Target: ctx.Args().First(), Unit: ctx.Args().Get(1), Force: ctx.Bool("force")})
			return report(ctx, sayForce(err), "removed unit %d of %s; volume %s stays", gone.GetNumber(), ctx.Args().First(), plain.Name(gone.GetVolume()))
		}),
	}
}

// completeUnits offers the units of the target that is given.
func completeUnits(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (refs []string) {
		t, _ := gw.GetTarget(deadline, &controlpb.GetTargetRequest{Name: ctx.Args().First()})
		for _, u := range t.GetUnits() {
			refs = append(refs, fmt.Sprint(u.Number), u.Volume)
		}
		return refs
	})
}

// sayForce adds to an error that something is in use the flag that helps.
func sayForce(err error) error {
	if errors.Is(err, backend.ErrBusy) {
		return fmt.Errorf("%w (--force)", err)
	}
	return err
}

func lunResizeCommand() *cli.Command {
	return &cli.Command{
		Name:      "resize",
		Usage:     "make a unit's volume larger",
		ArgsUsage: "IQN N|VOLUME SIZE",
		Description: `Sets the size of a unit's volume, which may be in use, as volume resize does. Volumes
only grow: shrinking would lose data. Initiators get a unit attention with their next
command, and see the new size when they scan again; on Linux that is
iscsiadm -m session --rescan. NVMe hosts see it by themselves.

   curve-nbd lun resize iqn.2026-11.io.curve:vm1 0 20G
   curve-nbd lun resize iqn.2026-11.io.curve:vm1 pg-data 20G`,
		Flags:        resultFlags(),
		BashComplete: afterTarget(completeUnits),
		Action: func(ctx *cli.Context) error {
			doubtSize(ctx, ctx.Args().Get(2))
			size, err := plain.ParseSize("size", ctx.Args().Get(2))
			if err != nil {
				return err
			}
			return showVolume(ctx, func(deadline context.Context, gw *control.Client) (backend.VolumeInfo, error) {
				return admin.ResizeUnit(deadline, gw, ctx.Args().First(), ctx.Args().Get(1), size)
			})
		},
	}
}

type unitList []api.Unit

func unitSizeText(u api.Unit) string {
	if u.SizeBytes == 0 {
		return "volume is gone"
	}
	return plain.Size(u.SizeBytes)
}

func (list unitList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Target", "LUN", "Volume", "Size", render.Minor("Physical block"), "Access"})
	for _, u := range list {
		access := "read-write"
		if u.ReadOnly {
			access = "read-only"
		}
		if u.Removable {
			access += ", removable"
		}
		t.AppendRow(table.Row{u.Target, u.Number, plain.Name(u.Volume), unitSizeText(u), u.PhysicalBlock, access})
	}
}

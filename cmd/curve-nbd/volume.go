package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func volumeCommand() *cli.Command {
	return &cli.Command{
		Name:  "volume",
		Usage: "create, show, change and remove volumes",
		Description: `A volume is what a client sees as a disk. It takes no space until it is
written. Its name is a path of letters, digits, '_', '-' and '.', such as
pg-data or team/db-1; every volume is offered as the NBD export of that name.

   curve-nbd volume create pg-data --size 10G
   curve-nbd volume list -o json`,
		Subcommands: []*cli.Command{
			volumeCreateCommand(),
			volumeListCommand(),
			volumeInfoCommand(),
			volumeDuCommand(),
			volumeResizeCommand(),
			volumeSetCommand(),
			volumeRenameCommand(),
			volumeRmCommand(),
			volumeSnapshotCommand(),
			volumeCloneCommand(),
			volumeFlattenCommand(),
			volumeMoveCommand(),
			volumeMirrorCommand(),
			volumeScheduleCommand(),
			volumeAttachInfoCommand(),
			volumeClientsCommand(),
			volumeDisconnectCommand(),
			volumeAdmitCommand(),
			volumeAllowCommand(),
			volumeDisallowCommand(),
			volumeAllowedCommand(),
			volumeRecoverCommand(),
			volumeRecycledCommand(),
			volumeCopyCommand(),
			volumeImportCommand(),
			volumeExportCommand(),
		},
	}
}

// volumeView is a volume as a table.
type volumeView api.Volume

func viewOf(v backend.VolumeInfo) volumeView { return volumeView(api.VolumeOf(v)) }

func (v volumeView) Table(t table.Writer) {
	t.AppendRow(table.Row{"Name", plain.Name(v.Name)})
	t.AppendRow(table.Row{"ID", v.ID})
	t.AppendRow(table.Row{"Size", sizeAndBytes(v.SizeBytes)})
	if v.AllocatedBytes != nil {
		t.AppendRow(table.Row{"Allocated", sizeAndBytes(*v.AllocatedBytes)})
	}
	t.AppendRow(table.Row{"Block size", v.BlockSize})
	t.AppendRow(table.Row{"Chunk size", plain.Size(v.ChunkSize)})
	t.AppendRow(table.Row{"Segment size", plain.Size(v.SegmentSize)})
	if v.StripeCount > 1 {
		t.AppendRow(table.Row{"Striping", fmt.Sprintf("%s over %d chunks", plain.Size(v.StripeUnit), v.StripeCount)})
	}
	if v.IOPS > 0 {
		t.AppendRow(table.Row{"IOPS limit", limitText(fmt.Sprint(v.IOPS), v.IOPSBurst, fmt.Sprint(v.IOPSBurst))})
	}
	if v.BPS > 0 {
		t.AppendRow(table.Row{"Bandwidth limit", limitText(plain.Size(v.BPS)+"/s", v.BPSBurst, plain.Size(v.BPSBurst))})
	}
	if v.Restoring {
		t.AppendRow(table.Row{"Still reads from backup", v.Source})
	} else if v.Importing {
		t.AppendRow(table.Row{"Still imports from", v.Source})
	} else if v.Source != "" {
		t.AppendRow(table.Row{"Clone of", v.Source})
	}
	if pool := poolText(api.Volume(v)); pool != "" {
		t.AppendRow(table.Row{"Pool", pool})
	}
	if v.Encrypted {
		t.AppendRow(table.Row{"Encrypted", "AES-256-XTS"})
	}
	if v.Clones > 0 {
		t.AppendRow(table.Row{"Clones", v.Clones})
	}
	if v.LockedUntil != "" {
		t.AppendRow(table.Row{"Locked until", v.LockedUntil})
	}
	if m := v.Mirror; m != nil {
		t.AppendRow(table.Row{"Mirror", m.Role + ", " + m.State})
		t.AppendRow(table.Row{"Mirror lag", lagText(*m)})
	}
	t.AppendRow(table.Row{"State", v.State})
	t.AppendRow(table.Row{"Epoch", v.Epoch})
	t.AppendRow(table.Row{"Open by", openByText(api.Volume(v))})
	t.AppendRow(table.Row{"Created", v.CreatedAt})
	if v.RecycledAt != "" {
		t.AppendRow(table.Row{"Recycled", v.RecycledAt})
	}
}

type volumeList []api.Volume

func (list volumeList) Table(t table.Writer) {
	withPool, withLock := poolColumn(list, poolText), lockColumn(list)
	withCipher := optionalColumn(list, func(v api.Volume) bool { return v.Encrypted })
	header := table.Row{"Name", "ID", "Size", render.Minor("Block"), "State", "Open by", render.Minor("Created"), render.Minor("Limits")}
	t.AppendHeader(withCipher(withLock(withPool(header, "Pool"), "Locked until"), "Encrypted"))
	for _, v := range list {
		row := table.Row{plain.Name(v.Name), v.ID, plain.Size(v.SizeBytes), v.BlockSize, v.State, openByText(v), v.CreatedAt, limitsText(v)}
		t.AppendRow(withCipher(withLock(withPool(row, poolText(v)), v.LockedUntil), strconv.FormatBool(v.Encrypted)))
	}
}

// optionalColumn returns a function that adds a cell to a row, but only if some volume needs the column.
func optionalColumn(list []api.Volume, needs func(api.Volume) bool) func(row table.Row, cell string) table.Row {
	if !slices.ContainsFunc(list, needs) {
		return func(row table.Row, _ string) table.Row { return row }
	}
	return func(row table.Row, cell string) table.Row { return append(row, orDash(cell)) }
}

// limitsText is the limits of a volume's load, for a column.
func limitsText(v api.Volume) string {
	var all []string
	if v.IOPS > 0 {
		all = append(all, fmt.Sprintf("%d IOPS", v.IOPS))
	}
	if v.BPS > 0 {
		all = append(all, plain.Size(v.BPS)+"/s")
	}
	return orDash(strings.Join(all, ", "))
}

// showVolume makes a call that answers with a volume, and shows it.
func showVolume(ctx *cli.Context, ask func(context.Context, *control.Client) (backend.VolumeInfo, error)) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		v, err := ask(deadline, gw)
		return showOrFail(ctx, viewOf(v), err)
	})
}

// sizeAndBytes is a size for people who also need the exact figure.
func sizeAndBytes(bytes int64) string {
	return fmt.Sprintf("%s (%d bytes)", plain.Size(bytes), bytes)
}

func limitText(limit string, burst int64, burstText string) string {
	if burst == 0 {
		return limit
	}
	return limit + ", burst " + burstText
}

func orDash(s string) string { return cmp.Or(s, "-") }

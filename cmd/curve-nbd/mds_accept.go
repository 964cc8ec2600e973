package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/storage/mds"
)

func mdsAcceptRestoreCommand() *cli.Command {
	return &cli.Command{
		Name:  "accept-restore",
		Usage: "after a restore: list what the metadata cannot account for, and go on with --yes",
		Description: `Restored metadata do not know what happened after the backup. Gateways give back what
they have open: --yes waits for them until the MDS has run for 15 s. It then frees only
what provably nobody needs, and takes deleted volumes and snapshots off the lists.

All else is kept, and --yes ends with exit code 4, until you restore newer metadata or
give up each listed volume's data. Purges, snapshots and moves wait meanwhile. Volumes
that the backup has in the recycle bin expire only if you give them up afterwards.

   curve-nbd mds accept-restore                      # what is there, by volume
   curve-nbd mds accept-restore --yes                # go on, if that costs nothing
   curve-nbd mds accept-restore --yes --give-up pg   # free what is kept of pg, for good`,
		Flags: topologyFlags(
			&cli.BoolFlag{Name: "yes", Usage: "accept the restore, unless data is still kept"},
			&cli.StringSliceFlag{Name: "give-up", Usage: "destroy what is kept of `VOLUME`,... (name or ID); there is no way back"},
			outputFlag(),
		),
		Action: atMDS(acceptRestore),
	}
}

func acceptRestore(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
	names := ctx.StringSlice("give-up")
	if len(names) > 0 && !ctx.Bool("yes") {
		return plain.UsageErrorf("--give-up destroys data for good: add --yes")
	}
	r, err := meta.Restore(deadline)
	if err != nil {
		return explainSlowRestore(ctx.Context, meta, err)
	}
	if err := show(ctx, newerThan(r)); err != nil {
		return err
	}
	var givenUp []backend.VolumeID
	if ctx.Bool("yes") {
		if givenUp, err = admin.VolumesToGiveUp(r, names); err != nil {
			return err
		}
	}
	for _, v := range r.Held {
		if !r.At.IsZero() || !slices.Contains(givenUp, v.Volume) {
			say(ctx, "%s (%s) may have been recovered after the backup: it stays in the recycle bin until `volume recover %[3]d`, or `--give-up %[3]d` once the restore is accepted", v.Name, plain.Size(v.Bytes), uint64(v.Volume))
		}
	}
	if !ctx.Bool("yes") {
		return nil
	}
	if r.At.IsZero() && len(givenUp) > 0 {
		if err = meta.ReleaseHeld(deadline, givenUp); err == nil {
			say(ctx, "given up: their time in the recycle bin starts now")
		}
		return err
	}
	accepting, cancel := context.WithTimeout(ctx.Context, mds.ResumeWithin+ctx.Duration("timeout"))
	defer cancel()
	if err := meta.AcceptRestoreGivingUp(accepting, givenUp); err != nil {
		return explainSlowRestore(ctx.Context, meta, err)
	}
	say(ctx, "accepted")
	return nil
}

// explainSlowRestore keeps the blame for a timeout from an MDS that answers.
func explainSlowRestore(ctx context.Context, meta *remote.Meta, err error) error {
	ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	if !errors.Is(err, context.DeadlineExceeded) || meta.Check(ctx) != nil {
		return err
	}
	return fmt.Errorf("%w: the MDS serves, but not all copysets have answered it in time: start the chunkservers that `curve-nbd cluster status` misses, and try again",
		backend.ErrUnreachable)
}

// newerVolumes are the volumes and snapshots of which the chunkservers know more than restored metadata.
type newerVolumes []newerVolume

type newerVolume struct {
	ID uint64 `json:"id"`
	// Name is "" if the whole volume is newer.
	Name   string `json:"name"`
	Chunks int    `json:"chunks"`
	Bytes  int64  `json:"bytes"`
	// Fate is "" unless its record is obsolete.
	Fate backend.Fate `json:"fate"`
	// Kept says that the restore waits until this is given up. Snapshots and Lost are those of backend.KeptData.
	Kept      bool `json:"kept"`
	Snapshots int  `json:"snapshots"`
	Lost      bool `json:"lost"`
}

func newerThan(r backend.Restore) newerVolumes {
	list := newerVolumes{}
	row := func(id backend.VolumeID, name string) *newerVolume {
		i := slices.IndexFunc(list, func(n newerVolume) bool { return n.ID == uint64(id) })
		if i < 0 {
			i, list = len(list), append(list, newerVolume{ID: uint64(id), Name: name})
		}
		return &list[i]
	}
	for _, newer := range r.Newer {
		n := row(newer.Volume, newer.Name)
		n.Kept, n.Chunks, n.Bytes = true, newer.Chunks, newer.Bytes
	}
	for _, k := range r.Kept {
		n := row(k.Volume, k.Name)
		n.Kept, n.Snapshots, n.Lost = true, k.Snapshots, k.Lost
	}
	for _, o := range r.Obsolete {
		row(o.Volume, o.Name).Fate = o.Fate
	}
	return list
}

func (list newerVolumes) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Volume", "ID", "Chunks", "Size", "Since the backup", "Giving up loses"})
	for _, n := range list {
		t.AppendRow(table.Row{orDash(n.Name), n.ID, n.Chunks, plain.Size(n.Bytes), n.change(), orDash(n.loss())})
	}
}

// change says what has happened since the backup.
func (n newerVolume) change() string {
	switch {
	case n.Name == "":
		return "created"
	case n.Fate == backend.FateFlattened && n.Lost && n.Chunks == 0:
		return "flattened or deleted"
	case n.Chunks == 0 || n.Lost:
		return cmp.Or(string(n.Fate), "changed")
	}
	return cmp.Or(string(n.Fate), "written")
}

// loss says what giving the volume up costs, "" if nothing of it is kept.
func (n newerVolume) loss() string {
	var parts []string
	switch {
	case n.Name == "":
		parts = append(parts, "the volume")
	case n.Lost:
		parts = append(parts, "older data too")
	case n.Chunks > 0:
		parts = append(parts, "newer segments")
	}
	if n.Snapshots > 0 {
		parts = append(parts, fmt.Sprintf("newer snapshots (%d)", n.Snapshots))
	}
	return strings.Join(parts, ", ")
}

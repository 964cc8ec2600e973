package main

import (
	"context"
	"strconv"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/topology"
)

func mdsListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "list the MDS of a cluster: which one leads, how far the others are",
		Description: `   curve-nbd mds list
   curve-nbd mds list -o json --mds 10.0.0.1:6700

"joining" is one that has no vote yet: it copies the metadata, or waits for another one,
since only an odd number of MDS votes.`,
		Flags: topologyFlags(outputFlag()),
		Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
			all, err := meta.MDS(deadline)
			return showOrFail(ctx, mdsMembers(topology.MembersOf(all)), err)
		}),
	}
}

type mdsMembers []topology.Member

func (list mdsMembers) Table(t table.Writer) {
	t.AppendHeader(table.Row{"ID", "Address", "State", "Term", "Applied", "Trouble", "Version"})
	for _, m := range list {
		t.AppendRow(table.Row{m.ID, m.Address, m.State, m.Term, m.Applied, orDash(m.Trouble), orDash(m.Version)})
	}
}

func mdsTransferCommand() *cli.Command {
	return &cli.Command{
		Name:      "transfer",
		Usage:     "have another MDS lead",
		ArgsUsage: "[MDS]",
		Description: `Waits until the other one leads: some milliseconds, in which calls wait. Without MDS it
is whichever has all changes first. Do this before you stop the machine of the leader;
an MDS that gets SIGTERM does it by itself.

   curve-nbd mds transfer
   curve-nbd mds transfer mds2 --mds 10.0.0.1:6700`,
		Flags: topologyFlags(),
		Action: atMDSAbout(parseMDS, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, to backend.ServerID) error {
			leader, err := meta.HandOverMDS(deadline, to)
			return report(ctx, err, "mds%d leads", leader)
		}),
	}
}

func mdsRemoveCommand() *cli.Command {
	return &cli.Command{
		Name:      "remove",
		Usage:     "take an MDS out of the cluster, for good",
		ArgsUsage: "MDS",
		Description: `Do this when its disk or machine is lost, then have an empty directory join in its
place. The MDS itself ends, and its directory is of no use any more.

   curve-nbd mds remove mds2
   curve-nbd mds --data-dir /var/lib/curve-mds-new --listen 10.0.0.2:6700 \
      --join 10.0.0.1:6700 --token FILE`,
		Flags: topologyFlags(),
		Action: atMDSAbout(parseMDS, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, id backend.ServerID) error {
			if err := meta.RemoveMDS(deadline, id); err != nil {
				return err
			}
			say(ctx, "mds%d is out of the cluster", id)
			left, err := meta.MDS(deadline)
			if err == nil && len(left)%2 == 0 {
				say(ctx, "%d MDS are left, and all of them are needed: have another one join (curve-nbd mds --join %s)", len(left), left[0].Address)
			}
			return err
		}),
	}
}

// parseMDS reads the name of an MDS: mds2, or 2.
func parseMDS(text string) (backend.ServerID, error) {
	id, err := strconv.ParseUint(strings.TrimPrefix(text, "mds"), 10, 32)
	if err != nil || id == 0 {
		return 0, plain.UsageErrorf("MDS %q: give an MDS as mds2 or 2; `curve-nbd mds list` shows them", text)
	}
	return backend.ServerID(id), nil
}

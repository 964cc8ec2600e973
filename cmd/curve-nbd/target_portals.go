package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	iscsitarget "github.com/opencurve/curve-nbd/iscsi/target"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// probeTimeout leaves a gateway the time to ask the MDS about a target that it does not know yet.
const probeTimeout = 5 * time.Second

func targetPortalsCommand() *cli.Command {
	return &cli.Command{
		Name:      "portals",
		Usage:     "list where an iSCSI initiator can log in",
		ArgsUsage: "IQN INITIATOR",
		Description: `Lists the iSCSI portals of all gateways, and tries each from this machine. A portal is
ready if it answers within 5 s, knows the target, and has the initiator on its access list.
The secret is not tried, and sessions are not disturbed. A portal of a gateway with
--read-only is marked, since it is no path for a host that writes.

   curve-nbd target portals iqn.2026-11.io.curve:vm1 iqn.1993-08.org.debian:01:host1`,
		Flags:        resultFlags(),
		BashComplete: completeTargets,
		Action: func(ctx *cli.Context) error {
			var found *controlpb.PortalList
			target, initiator := ctx.Args().Get(0), ctx.Args().Get(1)
			if strings.HasPrefix(target, "nqn.") {
				return plain.UsageErrorf("this is for iSCSI: `volume attach-info --via nvme` lists the portals of NVMe")
			}
			if err := withGateway(ctx, func(deadline context.Context, gw *control.Client) (err error) {
				if _, err = admin.Targets(deadline, gw, target); err == nil {
					found, err = gw.Paths().ListPortals(deadline, &controlpb.PortalsRequest{Iscsi: true})
				}
				return err
			}); err != nil {
				return err
			}
			return show(ctx, probePortals(ctx.Context, found, initiator, target))
		},
	}
}

func probePortals(ctx context.Context, found *controlpb.PortalList, initiator, target string) portalList {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	addresses := slices.Compact(slices.Sorted(slices.Values(found.GetAddresses())))
	list := make(portalList, len(addresses))
	var probes sync.WaitGroup
	for i, address := range addresses {
		list[i].ReadOnly = slices.Contains(found.GetReadOnly(), address)
		probes.Go(func() {
			err := iscsitarget.Probe(ctx, address, initiator, target)
			list[i].Address, list[i].Ready = address, err == nil
			if err != nil {
				list[i].Error = err.Error()
			}
		})
	}
	probes.Wait()
	return list
}

type portalList []struct {
	Address  string `json:"address"`
	Ready    bool   `json:"ready"`
	ReadOnly bool   `json:"read_only"`
	Error    string `json:"error"`
}

func (list portalList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Portal", "State"})
	for _, p := range list {
		state := "ready"
		if p.ReadOnly {
			state = "ready, read-only"
		}
		t.AppendRow(table.Row{p.Address, cmp.Or(p.Error, state)})
	}
}

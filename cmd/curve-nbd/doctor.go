package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

func doctorCommand() *cli.Command {
	return &cli.Command{
		Name:  "doctor",
		Usage: "check this machine, its disks, and its network to the cluster",
		Description: `Checks file systems, free space, sync latency, open files, the nbd module and NVMe connections.
With a cluster, it also checks every port in both directions, the MTU, clocks, certificates
and versions. Run it on each machine. The exit code is 7 if a check has failed;
warnings leave it at 0.

   curve-nbd doctor
   curve-nbd doctor --disk /srv/d1     # a disk that is not in use yet`,
		Flags: topologyFlags(
			&cli.StringSliceFlag{Name: "disk", Usage: "also check the disk that is mounted on `DIR`"},
			controlFlag("ask the gateway at `unix:PATH`"), outputFlag(),
		),
		Action: func(ctx *cli.Context) error {
			r, err := examineMachine(ctx)
			if err != nil {
				return err
			}
			r = append(r, examineCluster(ctx)...)
			if failed := len(r.Of(doctor.Failed)); failed > 0 {
				return showHealth(ctx, doctorReport(r), fmt.Sprintf("%d of %d checks failed", failed, len(r)))
			}
			return show(ctx, doctorReport(r))
		},
	}
}

func examineMachine(ctx *cli.Context) (doctor.Report, error) {
	m, disks := thisMachine(ctx), ctx.StringSlice("disk")
	r, err := m.Examine(ctx.Context)
	if err != nil {
		return nil, err
	}
	gateway, unasked := admin.StatusIfRuns(ctx.Context, admin.Gateway{Address: ctx.String("control"), Timeout: ctx.Duration("timeout")})
	if len(r) == 0 && gateway != nil {
		r = append(r, doctor.OpenFiles("the gateway", int(gateway.Pid)))
	} else if len(r) == 0 {
		r = append(r, doctor.OpenFiles("a server that is started like this command", os.Getpid()))
	}
	if unasked != nil {
		level := doctor.Failed
		if errors.Is(unasked, fs.ErrPermission) || errors.Is(endpoint.Listening(ctx.String("control")), fs.ErrPermission) {
			level = doctor.Warning
		}
		r = append(r, doctor.Finding{Check: "gateway", Level: level, What: "it was not checked", Do: unasked.Error()})
	}
	if info, err := os.Stat(gateway.GetDataDir()); err == nil && info.IsDir() {
		disks = append(disks, gateway.DataDir)
	}
	if gateway != nil {
		var own []problem.Problem
		for _, t := range api.StatusOf(gateway, nil).Troubles {
			own = append(own, t.Problem)
		}
		r = append(r, doctor.OfProblems("gateway", own)...)
	}
	for _, disk := range disks {
		if info, err := os.Stat(disk); err != nil || !info.IsDir() {
			return nil, plain.UsageErrorf("--disk %q is no directory: give the mount point of a disk", disk)
		}
		if err := m.Mounts.Check(disk, ctx.String("tls-dir")); err != nil {
			return nil, err
		}
		r = append(r, doctor.Disk(m.Mounts, disk)...)
	}
	r = append(r, doctor.NVMeControllers(os.DirFS("/sys"))...)
	return append(r, doctor.NBDModule(ctx.Context)), nil
}

// examineCluster reports nothing if no cluster is named.
func examineCluster(ctx *cli.Context) doctor.Report {
	status, e, err := inspectCluster(ctx)
	if errors.Is(err, backend.ErrNotFound) && !ctx.IsSet("mds") && !ctx.IsSet("dir") {
		return nil
	} else if err != nil {
		return doctor.Report{{Check: "cluster", Level: doctor.Failed, What: "it was not checked", Do: err.Error()}}
	}
	links, _ := commandLinks(ctx) // the inspection has used them
	return doctor.Cluster(ctx.Context, links, status, e.Gateways, buildVersion().Version)
}

type doctorReport doctor.Report

func (r doctorReport) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Check", "Result", "Details"})
	for _, f := range r {
		if f.Do != "" {
			f.What += "\n" + f.Do
		}
		t.AppendRow(table.Row{f.Check, f.Level, plain.Lines(f.What)})
	}
}

package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/daemon/clusterwatch"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/clock"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/member"
	"github.com/opencurve/curve-nbd/pki"
)

const invitationLife = time.Hour

func dryRunFlag() cli.Flag {
	return &cli.BoolFlag{Name: "dry-run", Usage: "run the checks and print the steps, but change nothing"}
}

func diskPoolFlag() cli.Flag {
	return &cli.StringFlag{Name: "pool", Usage: "put new disks into `POOL`", DefaultText: "default"}
}

func memberFlags(own ...cli.Flag) []cli.Flag {
	return append([]cli.Flag{
		&cli.StringSliceFlag{Name: "disk", Usage: "run a chunkserver on the disk that is mounted on `DIR`; repeat it for each disk"},
		diskPoolFlag(),
		&cli.StringFlag{Name: "address", Usage: "other machines reach this one at `HOST`, an IP address or a name", DefaultText: "an address that lasts, on the route to the cluster or on the default route"},
		&cli.StringFlag{Name: "zone", Usage: "the machine can fail together with the others in zone `NAME`, such as a rack", DefaultText: "the host's name"},
		&cli.StringFlag{Name: "machine", Usage: "this is a virtual machine on the physical host `NAME`"},
		&cli.StringFlag{Name: "control-group", Usage: "let `GROUP` use the gateway without sudo, which is as powerful as root"},
		&cli.BoolFlag{Name: "no-metrics", Usage: "serve no metrics and no web page; they are on the ports from 9480 on otherwise"},
		dryRunFlag(),
	}, own...)
}

func clusterInitCommand() *cli.Command {
	return &cli.Command{
		Name:  "init",
		Usage: "start a new cluster on this machine",
		Description: `Checks the machine, writes its settings, and has systemd run an MDS, a chunkserver for each
disk, and a gateway. It prints the command for the next machines, and their token. The cluster
stores data once it has a machine with disks for each replica. A failure is undone, and the
command can be repeated. With --pool, it creates that pool.

   curve-nbd cluster init --disk /srv/d1 --disk /srv/d2`,
		Flags: memberFlags(&cli.IntFlag{Name: "replicas", Value: defaultReplicas, Usage: "keep `N` copies of all data; with 1, this machine serves alone, without redundancy"}),
		Action: func(ctx *cli.Context) error {
			r, err := memberRequest(ctx)
			if err == nil {
				err = changeMachine(ctx, func(running context.Context, m member.Machine) (*member.Plan, error) { return m.Init(running, r) })
			}
			if err != nil || r.DryRun {
				return err
			}
			token, err := thisMachine(ctx).Invite(ctx.Context, invitationLife)
			if err == nil {
				if r.Replicas == 1 {
					say(ctx, "\nThe cluster stores data now, without redundancy: the loss of a disk costs its volumes. Once three\nmachines have disks, run `curve-nbd pool set %s --replicas 3`.", backend.PoolName(r.Pool))
				} else {
					say(ctx, "\nThe cluster stores data once %d machines have disks.", r.Replicas)
				}
				say(ctx, "Run this on each further machine, with its own disks, and paste the token below it when asked. The token\ngives full control of the cluster for an hour; `curve-nbd cluster token` makes another.\n")
				disk := site.Resolve(append(r.Disks, "/srv/d1")[0])
				if r.Pool != "" {
					disk += " --pool " + r.Pool
				}
				_, err = fmt.Fprintf(ctx.App.Writer, "sudo curve-nbd cluster join --disk %s\n%s\n", disk, token)
			}
			return err
		},
	}
}

func clusterJoinCommand() *cli.Command {
	return &cli.Command{
		Name:      "join",
		Usage:     "add this machine to a cluster",
		ArgsUsage: tokenArgument,
		Description: `Checks the machine and its network, writes its settings, and has systemd run a chunkserver
for each disk, a gateway, and an MDS if the cluster has fewer than three. It reads the token of
cluster init or cluster token from the terminal, from stdin, or from TOKEN-FILE. A failure is
undone, and the command can be repeated. A machine that was reinstalled, and has kept its
address and its disks, takes its former place.

   curve-nbd cluster join --disk /srv/d1 --zone rack-2
   curve-nbd cluster join --gateway-only <token    # no other server, and no admin's rights`,
		Flags: memberFlags(
			&cli.BoolFlag{Name: "no-mds", Usage: "run no MDS here, even if the cluster has fewer than three"},
			&cli.BoolFlag{Name: "gateway-only", Usage: "run only a gateway, and get a viewer's certificate instead of an admin's"},
		),
		Action: func(ctx *cli.Context) error {
			token, err := readToken(ctx)
			if err != nil {
				return err
			}
			invitation, err := pki.ParseInvitation(token)
			if err != nil {
				return err
			}
			r, err := memberRequest(ctx)
			if err == nil {
				err = changeMachine(ctx, func(running context.Context, m member.Machine) (*member.Plan, error) {
					return m.Join(running, invitation, r)
				})
			}
			if r.DryRun {
				return err
			}
			return report(ctx, err, "this machine belongs to the cluster: see `curve-nbd cluster status`")
		},
	}
}

func clusterTokenCommand() *cli.Command {
	return &cli.Command{
		Name:  "token",
		Usage: "print a token for cluster join",
		Description: `Run it on the machine of an MDS. Until the token expires, any number of machines can join
with it, and it gives full control of the cluster. "curve-nbd token cancel" ends it early.

   curve-nbd cluster token
   curve-nbd cluster token --gateway-only`,
		Flags: topologyFlags(
			&cli.DurationFlag{Name: "ttl", Usage: "it expires after `D`", Value: invitationLife},
			&cli.BoolFlag{Name: "gateway-only", Usage: "machines that join with it run only a gateway, and get no admin's rights"},
		),
		Action: atMDS(func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error {
			if ctx.Duration("ttl") <= 0 {
				return plain.UsageErrorf("--ttl %s: give a time above zero", ctx.Duration("ttl"))
			}
			addresses, err := admin.MDSAddresses(deadline, meta)
			if err != nil {
				return err
			}
			for _, address := range addresses {
				if host := endpoint.Host(address); endpoint.MeansLoopback(host) || host == "0.0.0.0" || host == "::" {
					return plain.UsageErrorf("an MDS has the loopback or wildcard address %s, which other machines cannot reach: restart it with an address on the network", address)
				}
			}
			_, dir := commandTLS(ctx)
			invite, life := pki.NewInvitation, ctx.Duration("ttl")
			if ctx.Bool("gateway-only") {
				invite = pki.NewGatewayInvitation
			}
			mds, _ := meta.MDS(deadline) // without their clocks, this machine's counts
			if agreed, ok := clock.Majority(mds); ok && time.Until(agreed).Abs() > clock.Tolerance {
				life += time.Until(agreed)
			}
			token, err := invite(dir, addresses, life)
			if err == nil {
				_, err = fmt.Fprintln(ctx.App.Writer, token)
			}
			return err
		}),
	}
}

func clusterAddDiskCommand() *cli.Command {
	return &cli.Command{
		Name:      "add-disk",
		Usage:     "run a chunkserver on a further or replaced disk of this machine",
		ArgsUsage: "DIR",
		Description: `DIR is the disk's mount point. The cluster moves data to the disk by itself. If DIR had
another disk before, the replicas of the old disk are rebuilt at once.

   curve-nbd cluster add-disk /srv/d3
   curve-nbd cluster add-disk /srv/hdd1 --pool bulk`,
		Flags: []cli.Flag{diskPoolFlag(), dryRunFlag()},
		Action: func(ctx *cli.Context) error {
			return changeMachine(ctx, func(running context.Context, m member.Machine) (*member.Plan, error) {
				return m.AddDisks(running, ctx.Args().Slice(), ctx.String("pool"))
			})
		},
	}
}

func clusterRemoveDiskCommand() *cli.Command {
	return &cli.Command{
		Name:      "remove-disk",
		Usage:     "move the data off a disk of this machine, and stop its chunkserver",
		ArgsUsage: "DIR",
		Description: `Waits until the replicas are on other disks, and then deletes the chunkserver's data and
settings. The disk may be dead. It is refused if too few machines or too little space would be left.

   curve-nbd cluster remove-disk /srv/d3`,
		Flags: []cli.Flag{dryRunFlag(), yesFlag()},
		Action: func(ctx *cli.Context) error {
			return changeMachine(ctx, func(running context.Context, m member.Machine) (*member.Plan, error) {
				return m.RemoveDisk(running, ctx.Args().First())
			})
		},
	}
}

func clusterRestartCommand() *cli.Command {
	return &cli.Command{
		Name:  "restart",
		Usage: "restart the MDS and chunkservers of this machine, one at a time",
		Description: `Run it after an upgrade of the package or a change of settings, on one machine after the
other. It is refused unless the cluster is healthy, and returns when it is healthy again.
A failed backup of the metadata does not count, because the restart may be its cure.

   curve-nbd cluster restart`,
		Flags: []cli.Flag{dryRunFlag()},
		Action: func(ctx *cli.Context) error {
			return changeMachine(ctx, func(running context.Context, m member.Machine) (*member.Plan, error) { return m.Restart(running) })
		},
	}
}

func clusterReaddressCommand() *cli.Command {
	return &cli.Command{
		Name:  "readdress",
		Usage: "follow a change of this machine's address, or of those of the MDS",
		Description: `Puts the new address into this machine's settings, and restarts its servers. It needs no
answer of the cluster, and moves no data. If several machines have moved, run it on each of
them, in any order, with the new addresses of the machines that run an MDS.

   curve-nbd cluster readdress
   curve-nbd cluster readdress --mds 10.9.0.1,10.9.0.2,10.9.0.3`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "address", Usage: "other machines now reach this one at `HOST`, an IP address or a name", DefaultText: "the old one if the machine still has it, or else as for cluster join"},
			&cli.StringSliceFlag{Name: "mds", Usage: "the MDS are now at `HOST`,..., each with :PORT unless that is 6700", DefaultText: "where they were"},
			dryRunFlag(),
		},
		Action: func(ctx *cli.Context) (err error) {
			var address string
			if ctx.IsSet("address") {
				if address, err = member.CheckAddress(ctx.Context, ctx.String("address")); err != nil {
					return err
				}
			}
			return changeMachine(ctx, func(running context.Context, m member.Machine) (*member.Plan, error) {
				return m.Readdress(running, address, ctx.StringSlice("mds"))
			})
		},
	}
}

func clusterLeaveCommand() *cli.Command {
	return &cli.Command{
		Name:  "leave",
		Usage: "take this machine out of its cluster",
		Description: `Moves the replicas to other machines, takes the MDS out, has the cluster revoke the
machine's certificates, deletes these with the servers' data and settings, and puts the
gateway back on its local directory. It is refused while volumes are in use here, or if too
few machines or too little space would be left.

   curve-nbd cluster leave
   curve-nbd cluster leave --force     # on each machine, to dismantle the cluster`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "force", Usage: "move nothing, and rename the directories instead of deleting them; to the cluster, the machine has failed"},
			dryRunFlag(), yesFlag(),
		},
		Action: func(ctx *cli.Context) error {
			return changeMachine(ctx, func(running context.Context, m member.Machine) (*member.Plan, error) {
				return m.Leave(running, ctx.Bool("force"))
			})
		},
	}
}

func thisMachine(ctx *cli.Context) member.Machine {
	return member.Machine{
		Services: member.Systemd{}, Mounts: site.ReadMounts(), Say: func(line string) { say(ctx, "%s", plain.Lines(line)) },
		CheckSettings: checkSettings, Medium: site.MediumOf,
	}
}

// checkSettings reads a file as a server would, without starting the server.
func checkSettings(command, file string) error {
	app := newApp(io.Discard, io.Discard)
	app.Command(command).Action = cmdline.ApplySettings
	return app.Run([]string{app.Name, command, "--config", file})
}

func memberRequest(ctx *cli.Context) (r member.Request, err error) {
	r = member.Request{
		Disks: ctx.StringSlice("disk"), Pool: ctx.String("pool"), Replicas: ctx.Int("replicas"), Zone: ctx.String("zone"), Machine: ctx.String("machine"),
		Group: ctx.String("control-group"), NoMDS: ctx.Bool("no-mds"), GatewayOnly: ctx.Bool("gateway-only"), NoMetrics: ctx.Bool("no-metrics"), DryRun: ctx.Bool("dry-run"),
	}
	if ctx.IsSet("replicas") && r.Replicas < 1 {
		return r, plain.UsageErrorf("--replicas %d: give 1 or more", r.Replicas)
	}
	if _, err := endpoint.GroupID(r.Group); r.Group != "" && err != nil {
		return r, plain.UsageErrorf("--control-group: %v: create it with groupadd", err)
	}
	if ctx.IsSet("address") {
		r.Address, err = member.CheckAddress(ctx.Context, ctx.String("address"))
	}
	return r, err
}

// changeMachine makes a plan, and prints or runs it.
func changeMachine(ctx *cli.Context, newPlan func(context.Context, member.Machine) (*member.Plan, error)) error {
	m, dry := thisMachine(ctx), ctx.Bool("dry-run")
	if err := (member.Systemd{}).Usable(ctx.Context); err != nil && !dry {
		return err
	} else if err != nil {
		say(ctx, "warning: %v", err)
	}
	if !dry {
		unlock, err := m.Lock()
		if err != nil {
			return err
		}
		defer unlock()
	}
	ctx.Context = clusterwatch.AsUser(ctx.Context)
	running, stop := untilSignal(ctx)
	defer stop()
	plan, err := newPlan(running, m)
	if err != nil {
		return err
	}
	defer plan.Close()
	asks := cmdline.HasFlag(ctx.Command.Flags, "yes") && mustAsk(ctx) && len(plan.Steps()) > 0
	if dry || asks {
		for _, line := range plan.Steps() {
			fmt.Fprintln(ctx.App.Writer, "would", plain.Lines(line))
		}
	}
	if dry {
		return report(ctx, plan.Check(), "nothing was changed")
	}
	if asks {
		if err := ask(running, ctx, "Go on?"); err != nil {
			return err
		}
	}
	return plan.Run(running)
}

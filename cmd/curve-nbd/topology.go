package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/daemon/clusterwatch"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// defaultMDSTimeout is how long an operator's question to the MDS may take.
const defaultMDSTimeout = 10 * time.Second

// topologyFlags are those of a command that asks the MDS about servers, behind its own.
func topologyFlags(own ...cli.Flag) []cli.Flag {
	return append(append(own, linkFlags()...),
		mdsFlag("ask the MDS at `ADDR`,... (HOST:PORT) rather than that of --dir"),
		dirFlag(),
		setting("timeout", defaultMDSTimeout, "give up when there is no answer after `D`"),
		cmdline.ConfigFlag(),
	)
}

func mdsFlag(usage string) cli.Flag {
	return optional[[]string]("mds", usage, "")
}

// knownServers is what --mds says, or else what the cluster in --dir says.
func knownServers(ctx *cli.Context) (mds, chunkservers []topology.Server, err error) {
	if addresses := ctx.StringSlice("mds"); len(addresses) > 0 {
		return topology.At(addresses), nil, endpoint.CheckMDS(addresses)
	}
	return clusterOf(ctx).Servers()
}

// withMDS runs ask with a client of the MDS, within --timeout. It ends soon if no MDS answers.
func withMDS(ctx *cli.Context, ask func(deadline context.Context, meta *remote.Meta) error) error {
	return withMeta(ctx, func(deadline context.Context, meta *remote.Meta) error {
		return backend.WhileMetaAnswers(deadline, meta.Check, func(ctx context.Context) error { return ask(ctx, meta) })
	})
}

// withMeta runs ask with a client of the MDS, within --timeout, whether or not an MDS answers.
func withMeta(ctx *cli.Context, ask func(deadline context.Context, meta *remote.Meta) error) error {
	mds, _, err := knownServers(ctx)
	if err != nil {
		return err
	}
	var addresses []string
	for _, m := range mds {
		addresses = append(addresses, m.Address)
	}
	meta, err := admin.DialMeta(addresses, func() (*pki.Links, error) { return commandLinks(ctx) })
	if err != nil {
		return err
	}
	defer meta.Close()
	return withTimeout(ctx, func(deadline context.Context) error { return ask(clusterwatch.AsUser(deadline), meta) })
}

// askStatus asks how the cluster is, and where its servers are.
func askStatus(ctx *cli.Context) (status topology.Status, err error) {
	err = withStatus(ctx, func(deadline context.Context, meta *remote.Meta, _ *pki.Links, found topology.Status) error {
		e := health.Evidence{Cluster: found}
		if found.Err == nil {
			e.Records, _ = health.NewRecordsReader(meta).Read(deadline) // the servers are of use without their sites
		}
		status = e.Status(time.Now())
		return nil
	})
	return status, err
}

// inspectCluster also asks every server, and so finds all problems of the cluster.
func inspectCluster(ctx *cli.Context) (status topology.Status, e health.Evidence, err error) {
	err = withStatus(ctx, func(deadline context.Context, meta *remote.Meta, links *pki.Links, found topology.Status) error {
		status, e = admin.Inspect(deadline, meta, links, found)
		return nil
	})
	return status, e, err
}

// withStatus runs use with the judgement of the cluster, within --timeout, whether or not an MDS answers.
func withStatus(ctx *cli.Context, use func(context.Context, *remote.Meta, *pki.Links, topology.Status) error) error {
	mds, chunkservers, err := knownServers(ctx)
	if err != nil {
		return err
	}
	return withMeta(ctx, func(deadline context.Context, meta *remote.Meta) error {
		links, err := commandLinks(ctx)
		if err != nil {
			return err
		}
		return use(deadline, meta, links, topology.Look(deadline, meta, links.Dial(pki.Chunkserver), mds, chunkservers))
	})
}

func clusterStatusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show the servers and copysets of a cluster",
		Description: `Shows what runs, who leads which copyset, how far the replicas are, and the disk
space taken. Exit code 7 means that a server, a gateway's process or a copyset has a problem:
then it says where, since when, what that means for data, and what to do.
Without an MDS it shows what this machine knows by itself.

   curve-nbd cluster status
   curve-nbd cluster status -o json
   curve-nbd cluster status --mds 10.0.0.1:6700   # a cluster on other machines`,
		Flags: topologyFlags(outputFlag()),
		Action: func(ctx *cli.Context) error {
			status, _, err := inspectCluster(ctx)
			if err != nil {
				return err
			}
			if len(status.Chunkservers) == 0 && status.Err != nil {
				return status.Err // nothing is known at all
			}
			return showHealth(ctx, clusterStatus(status), status.Reasons...)
		},
	}
}

// showPart is the action of a command that lists a part of what the MDS knows.
func showPart(part func(topology.Status) render.Result) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		status, err := askStatus(ctx)
		if err != nil {
			return err
		}
		if status.Err != nil {
			return status.Err
		}
		return show(ctx, part(status))
	}
}

func chunkserverListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "list the chunkservers of a cluster",
		Description: `   curve-nbd chunkserver list
   curve-nbd chunkserver list -o json --mds 10.0.0.1:6700`,
		Flags:  topologyFlags(outputFlag()),
		Action: showPart(func(s topology.Status) render.Result { return chunkserverList(s.Chunkservers) }),
	}
}

func chunkserverRetireCommand() *cli.Command {
	return &cli.Command{
		Name:      "retire",
		Usage:     "move everything away from a chunkserver",
		ArgsUsage: "CHUNKSERVER",
		Description: `The replicas that it holds are made again on others, one after the other. When
chunkserver list shows it as retired, it can be stopped for good. There is no way back.

   curve-nbd chunkserver retire cs2
   curve-nbd chunkserver list`,
		Flags: topologyFlags(),
		Action: atMDSAbout(parseChunkserver, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, id backend.ServerID) error {
			if err := meta.Retire(deadline, id); err != nil {
				return err
			}
			say(ctx, "%s is retiring: stop it for good once `curve-nbd chunkserver list` shows it as retired", id.Name())
			// Only for advice: the order is given, whether or not these are answered.
			servers, _ := meta.Servers(deadline)
			copysets, _ := meta.Copysets(deadline)
			if what := topology.RetirementWaits(id, servers, copysets); what != "" {
				fmt.Fprintln(ctx.App.ErrWriter, what)
			}
			return nil
		}),
	}
}

func chunkserverForgetCommand() *cli.Command {
	return &cli.Command{
		Name:      "forget",
		Usage:     "take a chunkserver off the list that is gone for good",
		ArgsUsage: "CHUNKSERVER",
		Description: `For one that was lost or retired. It is refused while the chunkserver is alive, or
while replicas still have to move away from it. If it comes back later, it has to
start on an empty data directory.

   curve-nbd chunkserver forget cs2`,
		Flags: topologyFlags(),
		Action: atMDSAbout(parseChunkserver, func(ctx *cli.Context, deadline context.Context, meta *remote.Meta, id backend.ServerID) error {
			return meta.Forget(deadline, id)
		}),
	}
}

// clusterStatus is shown with its parts as listings of their own.
type (
	clusterStatus   topology.Status
	mdsList         []topology.MDS
	chunkserverList []topology.Chunkserver
	copysetList     []topology.Copyset
)

func (s clusterStatus) Table(t table.Writer) {
	t.AppendRow(table.Row{"State", s.State})
	if s.TimeScale > 1 {
		t.AppendRow(table.Row{"Time scale", s.TimeScale})
	}
	if len(s.Unprotected) > 0 {
		t.AppendRow(table.Row{"Warning", strings.Join(s.Unprotected, ", ") + ": " + pki.ModeWarning("off or accept")})
	}
	for _, warning := range s.Warnings {
		t.AppendRow(table.Row{"Warning", warning})
	}
	for _, waits := range s.Upgrade {
		t.AppendRow(table.Row{"Upgrade", waits})
	}
	if s.Moves != "" {
		t.AppendRow(table.Row{"Moving", s.Moves})
	}
	problemList(s.Problems).Table(t)
}

func (s clusterStatus) Listings() []listing {
	return []listing{
		{Title: "MDS", Result: mdsList(s.MDS)},
		{Title: "Chunkservers", Result: chunkserverList(s.Chunkservers)},
		{Title: "Copysets", Result: copysetList(s.Copysets)},
	}
}

func (list mdsList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"ID", "PID", "Address", "State", "Machine"})
	for _, m := range list {
		t.AppendRow(table.Row{m.ID, pidText(m.PID), m.Address, m.State, orDash(plain.Name(m.Host))})
	}
}

func (list chunkserverList) Table(t table.Writer) {
	withPool := poolColumn(list, func(c topology.Chunkserver) string { return c.Pool })
	t.AppendHeader(withPool(table.Row{"ID", render.Minor("PID"), "Address", "Zone", "State", "Leaders", "Copysets", "Used", "Free", render.Minor("Version"), "Disk"}, "Pool"))
	for _, c := range list {
		c.State = c.Condition()
		if c.MaintainedUntil != "" {
			c.State += ", in maintenance"
		}
		t.AppendRow(withPool(table.Row{c.ID, pidText(c.PID), c.Address, orDash(c.Zone), c.State, c.Leaders, c.Copysets,
			plain.Size(c.UsedBytes), plain.Size(c.FreeBytes), orDash(c.Version), diskText(c)}, c.Pool))
	}
}

// diskText names a chunkserver's disk as MACHINE:PATH.
func diskText(c topology.Chunkserver) string {
	if c.Disk == "" {
		return "-"
	}
	return plain.Name(c.Host + ":" + c.Disk)
}

func (list copysetList) Table(t table.Writer) {
	withPool := poolColumn(list, func(c topology.Copyset) string { return c.Pool })
	t.AppendHeader(withPool(table.Row{"ID", "Leader", "Peers", "Term", "Applied", "Lag", "Chunks", "Not OK"}, "Pool"))
	for _, c := range list {
		var notOK []string
		for _, r := range c.Replicas {
			if r.State != string(backend.ReplicaOK) {
				notOK = append(notOK, r.ID+" "+r.State)
			}
		}
		t.AppendRow(withPool(table.Row{c.ID, orDash(c.Leader), strings.Join(c.Peers, ","), c.Term, c.Applied, c.Lag, c.Chunks,
			orDash(strings.Join(notOK, ", "))}, c.Pool))
	}
}

func pidText(pid int) string {
	if pid == 0 {
		return "-"
	}
	return fmt.Sprint(pid)
}

// atMDS is the action of a command that only asks the MDS.
func atMDS(ask func(ctx *cli.Context, deadline context.Context, meta *remote.Meta) error) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error { return ask(ctx, deadline, meta) })
	}
}

// atMDSAbout is atMDS for a command whose argument names a server or a copyset. It is parsed before anybody
// is asked, and is 0 if it is optional and missing.
func atMDSAbout[ID any](parse func(string) (ID, error), ask func(*cli.Context, context.Context, *remote.Meta, ID) error) cli.ActionFunc {
	return func(ctx *cli.Context) (err error) {
		var id ID
		if ctx.Args().Present() {
			if id, err = parse(ctx.Args().First()); err != nil {
				return err
			}
		}
		return withMDS(ctx, func(deadline context.Context, meta *remote.Meta) error { return ask(ctx, deadline, meta, id) })
	}
}

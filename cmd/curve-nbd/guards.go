package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// confirmation says what a command will do, before it asks on a terminal.
type confirmation struct {
	// always is the warning without the flag, or "" if the command then asks nothing. withFlag replaces it.
	always, flag, withFlag string
}

const noWayBack = " It cannot be undone."

// confirmations has the commands that ask. docs/reference/json.md repeats their warnings.
var confirmations = map[string]confirmation{
	"volume rm":          {flag: "purge", withFlag: "This deletes the volume's data." + noWayBack},
	"volume snapshot rm": {always: "This deletes the snapshot." + noWayBack},
	"volume snapshot rollback": {
		always: "This puts the volume back to the snapshot. A new snapshot keeps what it holds now.",
		flag:   "discard", withFlag: "This puts the volume back to the snapshot, and discards what no snapshot holds." + noWayBack,
	},
	"volume mirror promote": {flag: "force", withFlag: "This goes on without the writes that the other site has not sent, and cannot stop its clients."},
	"volume mirror demote":  {flag: "force", withFlag: "This lets the other site replace what the volumes hold. A new snapshot keeps that."},
	"volume mirror rm":      {always: "This ends the mirror at this site. The volumes stay, but a new mirror needs a full copy."},
	"backup rm":             {always: "This deletes the backup." + noWayBack},
	"backup target rm":      {always: "This forgets the target with its key and its credentials. Its backups stay, but encrypted ones need a copy of the key."},
	"backup prune": {
		always: "This deletes the data that no backup needs. All backups stay.",
		flag:   "all-clusters", withFlag: "This deletes the data that no finished backup needs. It damages a backup that another cluster is making now.",
	},
	"tenant rm":              {always: "This locks the tenant's certificates out of the API. Its volumes, clients and backups stay."},
	"cert revoke":            {always: "This locks out every certificate that this name has got so far." + noWayBack},
	"chunkserver retire":     {always: "This moves all replicas away, and the chunkserver never gets another." + noWayBack},
	"mds remove":             {always: "This takes the MDS out of the cluster, and makes its directory useless." + noWayBack},
	"cluster remove-machine": {always: "This takes the machine's MDS out of the cluster, retires its chunkservers, which makes its disks useless, and revokes its certificates." + noWayBack},
	"cluster down":           {flag: "purge", withFlag: "This deletes the cluster with all its volumes." + noWayBack},
}

func (c confirmation) check(ctx *cli.Context) error {
	warning := c.always
	if c.flag != "" && ctx.Bool(c.flag) {
		warning = c.withFlag
	}
	if warning == "" || !mustAsk(ctx) {
		return nil
	}
	return ask(ctx.Context, ctx, warning+" Go on?")
}

// creating has the commands that make a volume.
var creating = []string{"volume create", "volume import", "volume clone", "volume copy", "backup restore"}

// addGuards gives the commands above their flag and their check. parent has the words before the commands.
func addGuards(parent string, commands []*cli.Command) {
	for _, c := range commands {
		name := strings.TrimSpace(parent + " " + c.Name)
		if row, ok := confirmations[name]; ok {
			guard(c, yesFlag(), row.check)
		}
		if slices.Contains(creating, name) {
			guard(c, &cli.BoolFlag{Name: "local", Usage: "accept a gateway without a cluster although the setting mds names one"}, checkReplicated)
		}
		addGuards(name, c.Subcommands)
	}
}

func guard(c *cli.Command, flag cli.Flag, check cli.ActionFunc) {
	action := c.Action
	c.Flags = append([]cli.Flag{flag}, c.Flags...)
	c.Action = func(ctx *cli.Context) error {
		if err := check(ctx); err != nil {
			return err
		}
		return action(ctx)
	}
}

func yesFlag() cli.Flag {
	return &cli.BoolFlag{Name: "yes", Aliases: []string{"y"}, Usage: "do not ask; only a terminal is asked"}
}

// mustAsk reports whether a person is at the terminal, and has not answered in advance.
func mustAsk(ctx *cli.Context) bool {
	return !ctx.Bool("yes") && !ctx.Bool("dry-run") && isTerminal(os.Stdin) && isTerminal(ctx.App.Writer) && isTerminal(ctx.App.ErrWriter) && !cmdline.InScript()
}

func isTerminal(stream io.Writer) bool {
	file, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// ask returns an error unless the answer is yes.
func ask(until context.Context, ctx *cli.Context, question string) error {
	fmt.Fprintf(ctx.App.ErrWriter, "%s [y/N] ", question)
	refused := errors.New("not confirmed, so nothing was changed")
	return waits.Call(until, refused, func() error { // the program ends if there is no answer
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		if answer := strings.ToLower(strings.TrimSpace(line)); answer == "y" || answer == "yes" {
			return nil
		}
		return refused
	})
}

// checkReplicated refuses a volume with one copy while the settings name a cluster. The destination of a copy,
// and a remote gateway, are chosen on purpose.
func checkReplicated(ctx *cli.Context) error {
	mds := cmdline.Setting(ctx, "mds")
	if mds == "" || ctx.Bool("local") || ctx.IsSet("to") || control.IsRemote(ctx.String("control")) {
		return nil
	}
	status, err := admin.Call(ctx.Context, gatewayOf(ctx, "control"), admin.GetStatus)
	if err != nil || status.Curvebs != nil || status.DataDir == "" {
		return err
	}
	return plain.UsageErrorf("CURVE_MDS or the configuration file names the cluster at %s, but this gateway has no cluster and would keep a single copy in %s: "+
		"replace its data_dir by mds and restart it, or give --local", plain.Name(mds), plain.Name(status.DataDir))
}

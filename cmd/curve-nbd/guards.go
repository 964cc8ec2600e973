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

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

// irreversible has the commands that ask on a terminal: what is lost, and the flag without which nothing is.
var irreversible = map[string]struct{ loss, flag string }{
	"volume rm":                {"deletes the volume's data", "purge"},
	"volume snapshot rm":       {"deletes the snapshot", ""},
	"volume snapshot rollback": {"discards what was written since the snapshot", ""},
	"backup rm":                {"deletes the backup", ""},
	"backup prune":             {"deletes the backups that are not to be kept", ""},
	"cert revoke":              {"locks out every certificate with this name", ""},
	"chunkserver retire":       {"moves all replicas away, and the chunkserver never gets another", ""},
	"mds remove":               {"takes the MDS out of the cluster, and makes its directory useless", ""},
	"cluster down":             {"deletes the cluster with all its volumes", "purge"},
}

// creating has the commands that make a volume.
var creating = []string{"volume create", "volume import", "volume clone", "volume copy", "backup restore"}

// addGuards gives the commands above their flag and their check. parent has the words before the commands.
func addGuards(parent string, commands []*cli.Command) {
	for _, c := range commands {
		name := strings.TrimSpace(parent + " " + c.Name)
		if row, ok := irreversible[name]; ok {
			guard(c, yesFlag(), func(ctx *cli.Context) error {
				if !mustAsk(ctx) || row.flag != "" && !ctx.Bool(row.flag) {
					return nil
				}
				return ask(ctx.Context, ctx, fmt.Sprintf("This %s. It cannot be undone. Go on?", row.loss))
			})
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
	answers := make(chan string, 1)
	go func() { // the program ends if there is no answer
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		answers <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case answer := <-answers:
		if answer == "y" || answer == "yes" {
			return nil
		}
	case <-until.Done():
	}
	return errors.New("not confirmed, so nothing was changed")
}

// checkReplicated refuses a volume with one copy while the settings name a cluster. The destination of a copy
// is chosen on purpose.
func checkReplicated(ctx *cli.Context) error {
	mds := cmdline.Setting(ctx, "mds")
	if mds == "" || ctx.Bool("local") || ctx.IsSet("to") {
		return nil
	}
	status, err := admin.Call(ctx.Context, gatewayOf(ctx, "control"), admin.GetStatus)
	if err != nil || status.Curvebs != nil || status.DataDir == "" {
		return err
	}
	return usage.Errorf("CURVE_MDS or the configuration file names the cluster at %s, but this gateway has no cluster and would keep a single copy in %s: "+
		"replace its data_dir by mds and restart it, or give --local", plain.Name(mds), plain.Name(status.DataDir))
}

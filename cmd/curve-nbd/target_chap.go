package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

func chapCommand() *cli.Command {
	return &cli.Command{
		Name:  "chap",
		Usage: "manage the secrets of initiators and targets",
		Description: `Once a target has a CHAP user, an initiator must know the name and the secret of a user
to log in. With --mutual the target gets a secret of its own, for initiators that check the
target too; it must differ from every user's. --discovery is for discovery sessions, in
which initiators ask a gateway for its targets.

   curve-nbd chap set iqn.2026-11.io.curve:vm1 --user u --secret-file u.secret
   curve-nbd chap set iqn.2026-11.io.curve:vm1 --user t --secret-file t.secret --mutual
   curve-nbd chap set --discovery --user u --secret-file -

Secrets have 12 to 255 bytes; Windows takes 12 to 16. No command shows them, but CHAP needs
them in clear text: whoever can read the files of the metadata can read them.`,
		Subcommands: []*cli.Command{
			chapSetCommand(),
			chapListCommand(),
			chapRmCommand(),
		},
	}
}

func chapFlags(more ...cli.Flag) []cli.Flag {
	discovery := &cli.BoolFlag{Name: "discovery", Usage: "for discovery sessions, instead of a target"}
	return append([]cli.Flag{discovery}, resultFlags(more...)...)
}

func chapSetCommand() *cli.Command {
	return &cli.Command{
		Name:      "set",
		Usage:     "add a user, or change a secret",
		ArgsUsage: "IQN|--discovery",
		Args:      true,
		Description: `Reads the secret from a file, or with - from stdin; a terminal does not show it. It never
stands on the command line, which others can see. Empty lines are dropped.
Initiators that are logged in stay logged in, and need the new secret at the next login.

With --initiator, only that one can log in as the user. Without it, all listed hosts share the
secret, and must have the same units.

An NVMe subsystem takes the secrets of nvme gen-dhchap-key. Give the NQN of the host as --user,
and that of the subsystem with --mutual.

   (umask 077; head -c 12 /dev/urandom | base64 | tr -d '\n' > u.secret)   # 16 letters
   curve-nbd chap set iqn.2026-11.io.curve:vm1 --user u --secret-file u.secret
   pass show curve/vm1 | curve-nbd chap set iqn.2026-11.io.curve:vm1 --user u --secret-file - \
      --initiator iqn.1993-08.org.debian:01:host1`,
		Flags: chapFlags(
			&cli.StringFlag{Name: "user", Usage: "the `NAME` to log in with (required)"},
			&cli.StringFlag{Name: "secret-file", Usage: "read the secret from `FILE`, - for stdin (required)"},
			&cli.StringFlag{Name: "initiator", Usage: "only `INITIATOR` may log in with it, or any", DefaultText: "as before, at first any"},
			&cli.BoolFlag{Name: "mutual", Usage: "set the target's own name and secret"},
		),
		BashComplete: completeTargets,
		Action: forChapTarget(func(ctx *cli.Context, target string) error {
			if err := required(ctx, "user", "secret-file"); err != nil {
				return err
			}
			if ctx.Bool("mutual") && ctx.String("initiator") != "" {
				return plain.UsageErrorf("--initiator is for users; the target proves itself to all that ask (--mutual)")
			}
			secret, err := readSecret(ctx, ctx.String("secret-file"))
			if err != nil {
				return err
			}
			return showLogin(ctx, target, request((*control.Client).SetCredential, &controlpb.SetCredentialRequest{
				Target: target, Mutual: ctx.Bool("mutual"), User: ctx.String("user"), Secret: secret, Initiator: ctx.String("initiator"),
			}))
		}),
	}
}

func chapListCommand() *cli.Command {
	return &cli.Command{
		Name:      "list",
		Aliases:   []string{"ls"},
		Usage:     "list the users of a target",
		ArgsUsage: "IQN|--discovery",
		Args:      true,
		Description: `Lists the users of a target, and the target's own name if it has a secret. It shows no
secrets.

   curve-nbd chap list iqn.2026-11.io.curve:vm1
   curve-nbd chap list --discovery -o json`,
		Flags:        chapFlags(),
		BashComplete: completeTargets,
		Action: forChapTarget(func(ctx *cli.Context, target string) error {
			return showLogin(ctx, target, request((*control.Client).GetLogin, &controlpb.GetLoginRequest{Target: target}))
		}),
	}
}

func chapRmCommand() *cli.Command {
	return &cli.Command{
		Name:      "rm",
		Usage:     "remove a user, or the target's own secret",
		ArgsUsage: "IQN|--discovery",
		Args:      true,
		Description: `Removes a user, or with --mutual the target's own secret. The last user stays while
the access list has names. Without users, "any" admits everybody.

   curve-nbd chap rm iqn.2026-11.io.curve:vm1 --user u
   curve-nbd chap rm iqn.2026-11.io.curve:vm1 --mutual`,
		Flags: chapFlags(
			&cli.StringFlag{Name: "user", Usage: "remove the user `NAME`"},
			&cli.BoolFlag{Name: "mutual", Usage: "remove the target's own secret"},
		),
		BashComplete: completeTargets,
		Action: forChapTarget(func(ctx *cli.Context, target string) error {
			if (ctx.String("user") == "") != ctx.Bool("mutual") {
				return plain.UsageErrorf("say what to remove: --user NAME or --mutual, one of them")
			}
			return showLogin(ctx, target, request((*control.Client).RemoveCredential, &controlpb.RemoveCredentialRequest{Target: target, Mutual: ctx.Bool("mutual"), User: ctx.String("user")}))
		}),
	}
}

// forChapTarget is the action of a command whose argument is a target, or "" for --discovery.
func forChapTarget(do func(ctx *cli.Context, target string) error) cli.ActionFunc {
	return func(ctx *cli.Context) error {
		names := []string{"IQN"}
		if ctx.Bool("discovery") {
			names = nil
		}
		switch args, err := cmdline.Arguments(ctx, names...); {
		case err != nil && ctx.NArg() == 0:
			return fmt.Errorf("%w (or --discovery)", err)
		case err != nil:
			return err
		case len(args) > 0 && args[0] == "":
			return plain.UsageErrorf("the target's name is empty")
		}
		return do(ctx, ctx.Args().First())
	}
}

// maxSecretFile is above any secret, and keeps a wrong path from being read to its
// end.
const maxSecretFile = 4096

// readSecret reads a secret from a file, or for - from stdin. No error says any of
// it.
func readSecret(ctx *cli.Context, path string) ([]byte, error) {
	in, name := ctx.App.Reader, "stdin"
	if path == "-" {
		typed, isTerminal, err := askHidden(ctx, "secret")
		if err != nil {
			return nil, plain.UsageErrorf("--secret-file: read the terminal: %v", err)
		}
		if isTerminal {
			return checkSecret(typed, "what was typed")
		}
	} else {
		file, err := os.Open(path)
		if err != nil {
			return nil, plain.UsageErrorf("--secret-file: %v", errors.Unwrap(err)) // the path may be the secret itself
		}
		defer file.Close()
		in, name = file, path
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0 {
			say(ctx, "warning: others may read %s (mode %#o): chmod 600 it", path, info.Mode().Perm())
		}
	}
	raw, err := io.ReadAll(io.LimitReader(in, maxSecretFile+1))
	if err != nil {
		return nil, plain.UsageErrorf("--secret-file: %v", err)
	}
	if len(raw) > maxSecretFile {
		return nil, plain.UsageErrorf("--secret-file: %s has more than %d bytes: is it the right file?", name, maxSecretFile)
	}
	secret := strings.Trim(textfile.Decode(raw), "\n")
	// A secret may be binary, so a few NUL bytes are no error. Text in these encodings consists of them by half or more.
	if 3*strings.Count(secret, "\x00") > len(secret) {
		return nil, plain.UsageErrorf("--secret-file: %s seems to be UTF-32, or UTF-16 without a byte order mark: save it as UTF-8", name)
	}
	if doubt := textfile.Doubt(secret); doubt != "" {
		say(ctx, "warning: the secret in %s %s, which initiators must then give too: if that is not meant, correct the file and repeat this", name, doubt)
	}
	return checkSecret([]byte(secret), name)
}

// askHidden reads a line that the terminal does not show. It reads nothing if stdin is no terminal.
func askHidden(ctx *cli.Context, what string) (typed []byte, isTerminal bool, err error) {
	stdin, isFile := ctx.App.Reader.(*os.File)
	if !isFile || !term.IsTerminal(int(stdin.Fd())) {
		return nil, false, nil
	}
	fmt.Fprintf(ctx.App.ErrWriter, "%s (not shown): ", what)
	typed, err = term.ReadPassword(int(stdin.Fd()))
	fmt.Fprintln(ctx.App.ErrWriter)
	return typed, true, err
}

func checkSecret(secret []byte, name string) ([]byte, error) {
	switch {
	case len(secret) == 0:
		return nil, plain.UsageErrorf("--secret-file: %s is empty", name)
	case bytes.ContainsAny(secret, "\r\n"):
		return nil, plain.UsageErrorf("--secret-file: %s has more than one line: give the secret alone, without comments", name)
	}
	return secret, nil
}

type loginView api.Login

func (v loginView) Table(t table.Writer) {
	t.AppendHeader(table.Row{"User", "Proves"})
	for i, u := range v.Users {
		t.AppendRow(table.Row{u, cmp.Or(v.Initiators[i], "any initiator")})
	}
	if v.MutualUser != "" {
		t.AppendRow(table.Row{v.MutualUser, "the target (mutual)"})
	}
}

func showLogin(ctx *cli.Context, target string, ask func(context.Context, *control.Client) (*controlpb.Login, error)) error {
	return withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		l, err := ask(deadline, gw)
		if err != nil {
			return err
		}
		if len(l.Users) == 0 {
			say(ctx, "there are no users: initiators need no secret")
		}
		return show(ctx, loginView(api.LoginOf(target, l)))
	})
}

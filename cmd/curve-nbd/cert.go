package main

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/pki"
)

func certCommand() *cli.Command {
	return &cli.Command{
		Name:  "cert",
		Usage: "manage the certificates of NBD clients and servers",
		Description: `NBD clients that come over the network encrypt, and prove who they are with a certificate.
Make one for each where the gateway runs, and copy its directory to the client:

   curve-nbd cert client vm1
   curve-nbd volume allow pg-data --client vm1
   nbdinfo "nbds://gateway.example/pg-data?tls-certificates=$PWD/vm1"

On a cluster, make and revoke certificates where an MDS runs: all servers learn of it.`,
		Subcommands: []*cli.Command{
			certClientCommand(),
			certServerCommand(),
			certListCommand(),
			certRevokeCommand(),
			certRenewCommand(),
		},
	}
}

func certClientCommand() *cli.Command {
	return &cli.Command{
		Name:      "client",
		Usage:     "make a certificate for a client",
		ArgsUsage: "NAME",
		Description: `Writes the certificate of a client and its key, with the file names that libnbd and QEMU
want, into the directory NAME or that of --to. Without tls-certificates in its URI, libnbd looks into
~/.pki/libnbd.

   curve-nbd cert client vm1
   curve-nbd cert client backup --to ~/.pki/libnbd --days 90`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "to", Usage: "write into `DIR`", DefaultText: "NAME"},
			&cli.IntFlag{Name: "days", Usage: "expires after `N` days", Value: int(pki.ClientLife / (24 * time.Hour))},
			tlsDirFlag(), outputFlag(), cmdline.ConfigFlag(),
		},
		Action: func(ctx *cli.Context) error {
			life, err := certificateLife(ctx)
			if err != nil {
				return err
			}
			return issueCertificate(ctx, func(name, to string) (pki.Issued, error) {
				issued, err := pki.IssueClient(ctx.String("tls-dir"), name, to, life)
				if err == nil {
					say(ctx, "say what it may use: `%s volume allow VOLUME --client %s`", ctx.App.Name, name)
				}
				return issued, err
			})
		},
	}
}

func certServerCommand() *cli.Command {
	return &cli.Command{
		Name:      "server",
		Usage:     "make a certificate for commands or a server on another machine",
		ArgsUsage: "NAME",
		Description: `Writes a directory for --tls-dir there. It lasts ten years. An admin may run every command
that asks the MDS or a gateway's --api-listen, and a viewer those that change nothing. A tenant's
NAME is TENANT or TENANT.SOMETHING. For servers, curve-nbd token create is shorter.

   curve-nbd cert server laptop --role admin
   curve-nbd cert server acme.ci --role tenant
   curve-nbd cert server gw1 --role gateway --tls-names gw1.example,10.0.0.7`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "role", Usage: "it is a `admin|viewer|tenant|chunkserver|gateway` (required)"},
			&cli.StringFlag{Name: "to", Usage: "write into `DIR`", DefaultText: "NAME"},
			tlsNamesFlag(), tlsDirFlag(), outputFlag(), cmdline.ConfigFlag(),
		},
		Action: func(ctx *cli.Context) error {
			return issueCertificate(ctx, func(name, to string) (pki.Issued, error) {
				if pki.Role(ctx.String("role")) == pki.Viewer && cmdline.Setting(ctx, "mds") == "" {
					if made, _ := pki.Found(ctx.String("tls-dir")); made { // IssueMember reports a missing authority
						say(ctx, "made a new authority for the web page of this machine; for a cluster, run this where an MDS runs")
					}
				}
				return pki.IssueMember(ctx.String("tls-dir"), pki.Role(ctx.String("role")), name, ctx.StringSlice("tls-names"), to)
			})
		},
	}
}

// issueCertificate runs issue with the argument and with --to.
func issueCertificate(ctx *cli.Context, issue func(name, to string) (pki.Issued, error)) error {
	to, err := filepath.Abs(cmp.Or(ctx.String("to"), ctx.Args().First()))
	if err != nil {
		return err
	}
	consultOtherMDS(ctx)
	issued, err := issue(ctx.Args().First(), to)
	if err != nil {
		return err
	}
	say(ctx, "copy %s there: whoever has it is %s", to, ctx.Args().First())
	return show(ctx, certificateList{certificateOf(issued)})
}

// consultOtherMDS only warns: certificates must be made and revoked while an MDS is down, too.
func consultOtherMDS(ctx *cli.Context) {
	if err := pki.Consult(ctx.Context, ctx.String("tls-dir")); err != nil {
		say(ctx, "%v\nif this name was just revoked there, do this again when that MDS is back", err)
	}
}

func certListCommand() *cli.Command {
	return &cli.Command{
		Name:    "list",
		Aliases: []string{"ls"},
		Usage:   "list the certificates of clients and of servers elsewhere",
		Description: `Lists what curve-nbd cert client and cert server have made, and who has joined with a token.

   curve-nbd cert list`,
		Flags:  []cli.Flag{tlsDirFlag(), outputFlag(), cmdline.ConfigFlag()},
		Action: showCertificates,
	}
}

func certRevokeCommand() *cli.Command {
	return &cli.Command{
		Name:      "revoke",
		Usage:     "let a client or server in no longer",
		ArgsUsage: "NAME",
		Description: `Makes all certificates worthless that NAME has got so far. Within 20 s, all servers refuse
it, and end its connections. The name "local" stands for copies of the admin certificate beside an MDS.
The name of another MDS locks its whole machine out: the authority is replaced, all other
certificates stay valid, and all tokens end.

   curve-nbd cert revoke vm1`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "force", Usage: "also if this directory lists no certificate of NAME"},
			tlsDirFlag(), outputFlag(), cmdline.ConfigFlag(),
		},
		BashComplete: func(ctx *cli.Context) {
			all, _ := pki.List(pki.DefaultDir())
			for _, c := range all {
				if !c.Revoked && ctx.NArg() == 0 {
					fmt.Fprintln(ctx.App.Writer, c.Name)
				}
			}
		},
		Action: func(ctx *cli.Context) error {
			consultOtherMDS(ctx)
			if err := pki.Revoke(ctx.String("tls-dir"), ctx.Args().First(), ctx.Bool("force")); err != nil {
				return err
			}
			say(ctx, "other machines of a cluster learn of it from the MDS of this one: if that is down, revoke it at another MDS too")
			return showCertificates(ctx)
		},
	}
}

func certRenewCommand() *cli.Command {
	return &cli.Command{
		Name:  "renew",
		Usage: "replace the authority that signs certificates",
		Description: `Makes a new authority. Both are trusted, and the servers get new certificates and keys within
a minute, while all goes on. Then give new certificates to clients and admins, and have the old
authority forgotten. That is refused while it would lock somebody out. Connections stay open.

   curve-nbd cert renew
   curve-nbd cert renew --forget`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "forget", Usage: "trust the old authority no more, nor the certificates that it gave out"},
			&cli.BoolFlag{Name: "force", Usage: "with --forget: lock out those who have no new certificate"},
			tlsDirFlag(), cmdline.ConfigFlag(),
		},
		Action: func(ctx *cli.Context) error {
			if ctx.Bool("forget") {
				err := pki.Forget(ctx.String("tls-dir"), ctx.Bool("force"))
				return report(ctx, err, "the old authority is forgotten, but who is connected stays, though listed as revoked: `cert revoke NAME` ends that")
			}
			err := pki.Renew(ctx.String("tls-dir"))
			return report(ctx, err, "made a new authority: back up %s again, give clients new certificates, then run `cert renew --forget`", ctx.String("tls-dir"))
		},
	}
}

func showCertificates(ctx *cli.Context) error {
	all, err := pki.List(ctx.String("tls-dir"))
	if err != nil {
		return err
	}
	list := make(certificateList, len(all))
	for i, c := range all {
		list[i] = certificateOf(c)
	}
	return show(ctx, list)
}

type certificate struct {
	Name      string `json:"name"`
	Role      string `json:"role"`
	Serial    string `json:"serial"`
	ExpiresAt string `json:"expires_at"`
	Revoked   bool   `json:"revoked"`
}

func certificateOf(c pki.Issued) certificate {
	return certificate{Name: c.Name, Role: string(c.Role), Serial: c.Serial, ExpiresAt: c.Expires.UTC().Format(time.RFC3339), Revoked: c.Revoked}
}

type certificateList []certificate

func (list certificateList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Name", "Role", "Expires", "Revoked", "Serial"})
	for _, c := range list {
		revoked := ""
		if c.Revoked {
			revoked = "yes"
		}
		t.AppendRow(table.Row{c.Name, c.Role, c.ExpiresAt[:len(time.DateOnly)], revoked, c.Serial})
	}
}

// certificateLife is the flag --days, checked.
func certificateLife(ctx *cli.Context) (time.Duration, error) {
	days := ctx.Int("days")
	if longest := int(pki.ClientLife / (24 * time.Hour)); days < 1 || days > longest {
		return 0, plain.UsageErrorf("--days %d: give 1 to %d", days, longest)
	}
	return time.Duration(days) * 24 * time.Hour, nil
}

func tokenCommand() *cli.Command {
	return &cli.Command{
		Name:      "token",
		Usage:     "let another machine join a cluster",
		UsageText: "curve-nbd token create|cancel [command options] ...",
		Description: `The servers of a cluster let in only those with a certificate. A server on another machine gets
its first one with a token, and renews it by itself.

   curve-nbd token create --role chunkserver`,
		Subcommands: []*cli.Command{tokenCreateCommand(), tokenCancelCommand()},
	}
}

func tokenCreateCommand() *cli.Command {
	return &cli.Command{
		Name:  "create",
		Usage: "print a token for one server",
		Description: `Run it on the machine of an MDS. The token works once; until then it is a secret. Give
the server a file with it, or set CURVE_TOKEN.

   (umask 077; curve-nbd token create --role chunkserver >token)
   curve-nbd chunkserver --mds 10.0.0.1:6700 --token ./token ...   # on the new machine
   curve-nbd mds --join 10.0.0.1:6700 --token ./token ...          # with one of --role mds`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "role", Usage: "it is for a `mds|chunkserver|gateway` (required)"},
			&cli.DurationFlag{Name: "ttl", Usage: "it expires after `D`", Value: time.Hour},
			tlsDirFlag(), cmdline.ConfigFlag(),
		},
		Action: func(ctx *cli.Context) error {
			if ctx.Duration("ttl") <= 0 {
				return plain.UsageErrorf("--ttl %s: give a time above zero", ctx.Duration("ttl"))
			}
			token, err := pki.NewToken(ctx.String("tls-dir"), pki.Role(ctx.String("role")), ctx.Duration("ttl"))
			if err == nil {
				_, err = fmt.Fprintln(ctx.App.Writer, token)
			}
			return err
		},
	}
}

func tokenCancelCommand() *cli.Command {
	return &cli.Command{
		Name:      "cancel",
		Usage:     "end a token before it expires",
		ArgsUsage: tokenArgument,
		Description: `Run it on the machine of an MDS. It reads the token of token create or cluster token from the
terminal, from stdin, or from TOKEN-FILE. Machines that have joined with it stay; curve-nbd cert list
shows them. curve-nbd cert renew ends all tokens.

   curve-nbd token cancel`,
		Flags: []cli.Flag{tlsDirFlag(), cmdline.ConfigFlag()},
		Action: func(ctx *cli.Context) error {
			token, err := readToken(ctx)
			if err == nil {
				err = pki.CancelToken(ctx.String("tls-dir"), token)
			}
			return report(ctx, err, "the token is cancelled; an MDS that is down learns of it within seconds of its start")
		},
	}
}

// tokenArgument is the ArgsUsage of the commands that call readToken. Errors never repeat this argument.
const tokenArgument = "[TOKEN-FILE]"

// readToken reads a token from the terminal or stdin. An argument other than - names a file, or is the token itself.
func readToken(ctx *cli.Context) (string, error) {
	if given := ctx.Args().First(); given != "" && given != "-" {
		return pki.Config{Token: given}.ReadToken()
	}
	typed, isTerminal, err := askHidden(ctx, "token")
	text := string(typed)
	if !isTerminal {
		text, err = textfile.ReadFrom(ctx.App.Reader, "stdin", maxSecretFile)
	}
	if err != nil {
		return "", plain.UsageErrorf("read the token: %v", err)
	}
	token := textfile.Value(text)
	if !strings.HasPrefix(token, pki.TokenPrefix) {
		return "", plain.UsageErrorf("no token was given: type it at the terminal, or give it on stdin; it is one line that begins with %q, such as from `curve-nbd cluster token`", pki.TokenPrefix)
	}
	return token, nil
}

func tokenFlag(aliases ...string) cli.Flag {
	return &cli.StringFlag{
		Name: "token", Aliases: aliases, EnvVars: cmdline.Env("token"),
		Usage: "get the first certificate with the token in `FILE`, or with the token itself: see curve-nbd token create",
	}
}

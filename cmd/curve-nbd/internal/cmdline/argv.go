// Package cmdline adds to urfave/cli what the commands need: flags in any position, suggestions for mistyped
// words, settings from a configuration file, shell completion and a manual page.
//
// It works on the command tree that it is given. A wrong command line or setting is a usage.Err.
package cmdline

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// Tidy rewrites a command line so that cli, which stops looking for flags
// at the first argument, sees every flag:
//
//	volume create pg --size 10G -o json   ->   volume create --size=10G --output=json -- pg
//
// Flags may stand anywhere, in front of the command too. A flag that takes a
// value takes the next word whatever it looks like; after "--" all words are
// arguments; a word like -5 that is no flag is an argument. What cli would call
// wrong in its own words (unknown flag, unknown command) is found here.
func Tidy(app *cli.App, argv []string) ([]string, error) {
	if len(argv) == 0 {
		return argv, nil
	}
	l := commandLine{app: app, anyFlag: flagsOf(app)}
	words := argv[1:]
	for len(words) > 0 {
		var err error
		if words, err = l.take(words); err != nil {
			return nil, err
		}
	}
	return l.tidy(argv[0])
}

// commandLine is a command line half read.
type commandLine struct {
	app     *cli.App
	anyFlag map[string]cli.Flag // by name and alias, of all commands

	path  []*cli.Command // the command so far
	flags []givenFlag
	args  []string
	help  bool
	// version: --version in place of a command.
	version bool
}

// givenFlag is a flag as it was given; flag is nil when no command has it.
type givenFlag struct {
	name  string
	flag  cli.Flag
	value string
	bare  bool // no value: a switch
}

// take reads one flag, command or argument and returns the words after it.
func (l *commandLine) take(words []string) ([]string, error) {
	word, rest := words[0], words[1:]
	switch {
	case word == "--":
		l.args = append(l.args, rest...)
		return nil, nil
	case isFlag(word):
		return l.takeFlag(word, rest)
	case len(l.subcommands()) == 0:
		l.args = append(l.args, word)
	case word == "help":
		l.help = true
	default:
		i := findCommand(l.subcommands(), word)
		if i < 0 {
			return nil, l.unknownCommand(word)
		}
		l.path = append(l.path, l.subcommands()[i])
		addFlags(l.anyFlag, l.path[len(l.path)-1])
	}
	return rest, nil
}

func (l *commandLine) takeFlag(word string, rest []string) ([]string, error) {
	name, value, hasValue := strings.Cut(strings.TrimLeft(word, "-"), "=")
	switch {
	case name == "help" || name == "h":
		l.help = true
		return rest, nil
	case (name == "version" || name == "v") && len(l.path) == 0:
		l.version = true
		return rest, nil
	}
	if ours := l.curveFlagName(name); ours != name {
		word, name = strings.Replace(word, name, ours, 1), ours
	}
	known := l.anyFlag[name]
	if known == nil && isNumber(word) {
		l.args = append(l.args, word)
		return rest, nil
	}
	given := givenFlag{name: word, flag: known, value: value, bare: !hasValue}
	if known != nil && TakesValue(known) && !hasValue {
		if len(rest) == 0 {
			return nil, plain.UsageErrorf("flag %s needs a value; see %s --help", word, l.name())
		}
		given.value, given.bare, rest = rest[0], false, rest[1:]
	}
	l.flags = append(l.flags, given)
	return rest, nil
}

// tidy is the rewritten line.
func (l *commandLine) tidy(program string) ([]string, error) {
	out := []string{program}
	if l.version && len(l.path) == 0 {
		return append(out, "version"), nil
	}
	for _, c := range l.path {
		out = append(out, c.Name)
	}
	if l.help {
		return append(out, "--help"), nil
	}
	if subs := l.subcommands(); len(subs) > 0 && !l.runnable() {
		for _, f := range l.flags {
			if f.flag == nil {
				return nil, l.unknownFlag(f.name, []cli.Flag{cli.VersionFlag})
			}
		}
		return nil, plain.UsageErrorf("missing command: %s has %s; see %s --help", l.name(), commandNames(subs), l.name())
	}
	if err := l.translateTimeout(); err != nil {
		return nil, err
	}
	own := l.path[len(l.path)-1].Flags
	for _, f := range l.flags {
		// An alias of one command may be another flag elsewhere: --join.
		name, _, _ := strings.Cut(strings.TrimLeft(f.name, "-"), "=")
		i := slices.IndexFunc(own, func(o cli.Flag) bool { return slices.Contains(o.Names(), name) })
		if words, ok := respell(l.path[len(l.path)-1], name); i < 0 && ok && f.bare {
			out = append(out, words...)
			continue
		} else if i < 0 {
			return nil, l.unknownFlag(f.name, own)
		}
		word := "--" + own[i].Names()[0]
		if !f.bare {
			value, err := readValue(l.app, own[i], word, f.value)
			if err != nil {
				return nil, err
			}
			word += "=" + value
		}
		out = append(out, word)
	}
	if len(l.args) > 0 {
		out = append(append(out, "--"), l.args...)
	}
	return out, tidyEnvironment(l.app, own)
}

// runnable says whether the command so far does something without a subcommand:
// `chunkserver` alone is a server, `chunkserver list` asks about them.
func (l *commandLine) runnable() bool {
	return len(l.path) > 0 && l.path[len(l.path)-1].Action != nil
}

func (l *commandLine) subcommands() []*cli.Command {
	if len(l.path) == 0 {
		return l.app.Commands
	}
	return l.path[len(l.path)-1].Subcommands
}

// name is the command so far as the user would type it.
func (l *commandLine) name() string {
	words := []string{l.app.Name}
	for _, c := range l.path {
		words = append(words, c.Name)
	}
	return strings.Join(words, " ")
}

func (l *commandLine) unknownCommand(word string) error {
	return plain.UsageErrorf("unknown command %q. %s%s has %s", word, didYouMean(l.suggestCommand(word)), l.name(), commandNames(l.subcommands()))
}

func (l *commandLine) unknownFlag(word string, own []cli.Flag) error {
	name, _, _ := strings.Cut(word, "=")
	return plain.UsageErrorf("unknown flag %s. %sSee %s --help", name, didYouMean(suggestFlag(name, own)), l.name())
}

func commandNames(commands []*cli.Command) string { return strings.Join(visibleNames(commands), ", ") }

// flagsOf maps every name of every flag of the tree to a flag. A name means the
// same kind of flag (a switch, or with a value) wherever it stands; a test
// holds the tree to that. Only --data differs, so behind a command its own flags win.
func flagsOf(app *cli.App) map[string]cli.Flag {
	all := map[string]cli.Flag{}
	EachCommand(app.Commands, func(c *cli.Command) { addFlags(all, c) })
	return all
}

func addFlags(to map[string]cli.Flag, c *cli.Command) {
	for _, f := range c.Flags {
		for _, name := range f.Names() {
			to[name] = f
		}
	}
}

// EachCommand visits the commands and all below them.
func EachCommand(commands []*cli.Command, visit func(*cli.Command)) {
	for _, c := range commands {
		visit(c)
		EachCommand(c.Subcommands, visit)
	}
}

// HasFlag reports whether a flag has the name or alias.
func HasFlag(flags []cli.Flag, name string) bool {
	return slices.ContainsFunc(flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), name) })
}

// TakesValue is false for a switch.
func TakesValue(f cli.Flag) bool {
	doc, ok := f.(cli.DocGenerationFlag)
	return ok && doc.TakesValue()
}

// isFlag says whether a word has the form of a flag; "-" alone has not.
func isFlag(word string) bool { return len(word) > 1 && word[0] == '-' }

func isNumber(word string) bool {
	rest := word[1:]
	return rest != "" && (rest[0] >= '0' && rest[0] <= '9' || rest[0] == '.')
}

// maxArgument has room for a token or a signed URL.
const maxArgument = 16 << 10

// Arguments returns the arguments of a command that takes exactly the named
// ones.
func Arguments(ctx *cli.Context, names ...string) ([]string, error) {
	args := ctx.Args().Slice()
	switch {
	case len(args) < len(names):
		return nil, plain.UsageErrorf("missing argument %s; see %s --help", names[len(args)], ctx.Command.HelpName)
	case len(args) > len(names):
		return nil, plain.UsageErrorf("unexpected argument %q; see %s --help", args[len(names)], ctx.Command.HelpName)
	}
	for i, arg := range args {
		if len(arg) > maxArgument {
			return nil, plain.UsageErrorf("%s has %d bytes: give at most %d", names[i], len(arg), maxArgument)
		}
		if !utf8.ValidString(arg) { // what goes to a gateway as a string has to be
			return nil, plain.UsageErrorf("%s %q is not UTF-8", names[i], arg)
		}
	}
	return args, nil
}

// CheckArguments checks the arguments against the command's ArgsUsage, whose last word may be [OPTIONAL]. It leaves
// that to a command that has Args set, because its flags decide or its messages differ.
func CheckArguments(ctx *cli.Context) error {
	if ctx.Command.Args {
		return nil
	}
	names := strings.Fields(ctx.Command.ArgsUsage)
	if last := len(names) - 1; last >= 0 && names[last][0] == '[' {
		names[last] = strings.Trim(names[last], "[]")
		if ctx.NArg() <= last {
			names = names[:last]
		}
	}
	_, err := Arguments(ctx, names...)
	return err
}

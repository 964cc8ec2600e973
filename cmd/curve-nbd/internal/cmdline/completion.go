package cmdline

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// CompletionRequest, in place of a command, asks what the last of the words behind it may
// become: the scripts of completion_scripts.go give the words up to the cursor. The answer
// is a line with one of
//
//	words            the next lines have a word each, a tab and what it is
//	files N, dirs N  a path, N characters into the word
const CompletionRequest = "__complete"

// Completion answers one CompletionRequest.
type Completion struct {
	// App is a command tree that has not run yet.
	App *cli.App
	// Placeholders has the completers for the placeholders in help texts, such as VOLUME.
	Placeholders map[string]cli.BashCompleteFunc
	// Finish wraps the action of a command, so that a completer gets the settings that the command would.
	Finish func(*cli.Command)
}

// Answer prints what the last of words may become; nothing at all is an answer
// too, as when the line is wrong already.
func (c Completion) Answer(ctx context.Context, words []string, w io.Writer) {
	if len(words) == 0 {
		return
	}
	current := words[len(words)-1]
	answer := c.read(words).complete(ctx, current)
	if answer.path != "" {
		fmt.Fprintln(w, answer.path, answer.skip)
		return
	}
	fmt.Fprintln(w, "words")
	for _, c := range answer.words {
		if strings.HasPrefix(c.text, current) {
			fmt.Fprintf(w, "%s\t%s\n", c.text, c.about)
		}
	}
}

// completions are the words that may stand in place of one, or that it is a path.
type completions struct {
	words []completionWord
	path  string // files or dirs
	skip  int    // where in the word the path begins
}

type completionWord struct{ text, about string }

// halfLine is a command line up to a word that is being written.
type halfLine struct {
	Completion
	commandLine
	wrong    bool
	onlyArgs bool   // behind "--"
	valueOf  string // the flag of which the word is the value
}

func (c Completion) read(words []string) *halfLine {
	l := &halfLine{Completion: c, commandLine: commandLine{app: c.App, anyFlag: flagsOf(c.App)}}
	for len(words) > 1 {
		first := words[0]
		var err error
		if words, err = l.take(words); err != nil {
			l.wrong = true
			return l
		}
		if len(words) > 0 {
			continue
		}
		// The last word went along with the one before it.
		if first == "--" {
			l.onlyArgs, l.args = true, l.args[:len(l.args)-1]
		} else {
			last := len(l.flags) - 1
			l.valueOf, l.flags = l.flags[last].name, l.flags[:last]
		}
	}
	return l
}

func (l *halfLine) complete(ctx context.Context, current string) completions {
	name, value, hasValue := strings.Cut(current, "=")
	switch {
	case l.wrong:
		return completions{}
	case l.valueOf != "":
		return l.values(ctx, l.valueOf, "", current)
	case l.onlyArgs:
		return l.arguments(ctx)
	case isFlag(current) && hasValue:
		return l.values(ctx, name, name+"=", value)
	case strings.HasPrefix(current, "-"):
		return completions{words: l.flagWords()}
	case len(l.subcommands()) > 0:
		return completions{words: commandWords(l.subcommands())}
	}
	return l.arguments(ctx)
}

func commandWords(commands []*cli.Command) (words []completionWord) {
	for _, c := range commands {
		if !c.Hidden {
			words = append(words, completionWord{c.Name, c.Usage})
		}
	}
	return words
}

// flagWords are the flags of this very command that are not given yet.
func (l *halfLine) flagWords() []completionWord {
	words := []completionWord{{"--help", "show help"}}
	if len(l.path) == 0 {
		return append(words, completionWord{"--version", "print the version"})
	}
	for _, f := range l.path[len(l.path)-1].VisibleFlags() {
		_, repeats := f.(*cli.StringSliceFlag)
		given := slices.ContainsFunc(l.flags, func(g givenFlag) bool { return g.flag != nil && g.flag.Names()[0] == f.Names()[0] })
		if given && !repeats {
			continue
		}
		about := strings.ReplaceAll(usageOf(f), "`", "")
		for i, name := range f.Names() {
			if len(name) == 1 {
				words = append(words, completionWord{"-" + name, about})
			} else if i == 0 {
				words = append(words, completionWord{"--" + name, about})
			}
		}
	}
	return words
}

func usageOf(f cli.Flag) string {
	if doc, ok := f.(cli.DocGenerationFlag); ok {
		return doc.GetUsage()
	}
	return ""
}

// choices is a placeholder that says itself what there is: json|yaml, or read,write of
// which several may be given.
var choices = regexp.MustCompile(`^[a-z0-9]+([|,][a-z0-9]+)+$`)

// values completes the value of a flag of this command, by the placeholder in its usage. What stands
// before the value in the word is prefix.
func (l *halfLine) values(ctx context.Context, name, prefix, value string) completions {
	name = strings.TrimLeft(name, "-")
	f := l.anyFlag[name]
	if len(l.path) > 0 {
		for _, own := range l.path[len(l.path)-1].Flags {
			if slices.Contains(own.Names(), name) {
				f = own
			}
		}
	}
	if f == nil {
		return completions{}
	}
	usage := usageOf(f)
	_, placeholder, _ := strings.Cut(usage, "`")
	placeholder, _, _ = strings.Cut(placeholder, "`")
	if _, list := f.(*cli.StringSliceFlag); list || strings.Contains(placeholder, ",") {
		prefix += value[:strings.LastIndex(value, ",")+1]
		value = value[strings.LastIndex(value, ",")+1:]
	}
	switch {
	case !TakesValue(f):
		return withPrefix(prefix, "true", "false")
	case strings.Contains(usage, "unix:PATH"):
		if path, ok := strings.CutPrefix(value, "unix:"); ok {
			return completions{path: "files", skip: len(prefix) + len(value) - len(path)}
		}
		if strings.Contains(usage, "tcp:") {
			return withPrefix(prefix, "unix:", "tcp:")
		}
		return withPrefix(prefix, "unix:")
	}
	return l.placeholder(ctx, placeholder, prefix, nil)
}

// arguments completes the next argument, by the placeholder in the command's usage.
func (l *halfLine) arguments(ctx context.Context) completions {
	c := l.path[len(l.path)-1]
	usage, _, _ := strings.Cut(c.ArgsUsage, " | ")
	names := strings.Fields(usage)
	if len(l.args) >= len(names) {
		return completions{}
	}
	return l.placeholder(ctx, strings.Trim(names[len(l.args)], "[]"), "", c.BashComplete)
}

// placeholder is what may stand for one: known says it for what is not obvious.
func (l *halfLine) placeholder(ctx context.Context, placeholder, prefix string, known cli.BashCompleteFunc) completions {
	any := strings.Split(placeholder, "|")
	switch {
	case choices.MatchString(placeholder):
		return withPrefix(prefix, strings.FieldsFunc(placeholder, func(r rune) bool { return r == '|' || r == ',' })...)
	case slices.Contains(any, "FILE"):
		return completions{path: "files", skip: len(prefix)}
	case slices.Contains(any, "DIR"):
		return completions{path: "dirs", skip: len(prefix)}
	case placeholder == "SIZE" || placeholder == "NEW-NAME":
		return completions{}
	case known == nil:
		known = l.Placeholders[placeholder]
	}
	if known == nil {
		return completions{}
	}
	return withPrefix(prefix, l.ask(ctx, known)...)
}

func withPrefix(prefix string, texts ...string) (c completions) {
	for _, text := range texts {
		c.words = append(c.words, completionWord{text: prefix + text})
	}
	return c
}

// ask runs a completer in place of the command, with the flags, the environment and the
// configuration file that the command would have.
func (l *halfLine) ask(ctx context.Context, completer cli.BashCompleteFunc) []string {
	argv, err := l.tidy(l.app.Name)
	if err != nil {
		return nil
	}
	var said bytes.Buffer
	l.app.Writer = &said
	l.path[len(l.path)-1].Action = func(ctx *cli.Context) error {
		completer(ctx)
		return nil
	}
	l.path[len(l.path)-1].Args = true // the arguments are incomplete
	l.Finish(l.path[len(l.path)-1])
	if err := l.app.RunContext(ctx, argv); err != nil {
		return nil
	}
	return strings.Fields(said.String())
}

package cmdline

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"github.com/xrash/smetrics"
)

// nearEnough is the least likeness (Jaro-Winkler, 0 to 1) of two words of which one may be
// the other mistyped: lst is like list (0.92), show is not like serve (0.48).
const nearEnough = 0.85

// otherWords are what commands are called elsewhere.
var otherWords = map[string]string{
	"delete": "rm", "del": "rm", "remove": "rm",
	"show": "info", "describe": "info", "get": "info",
	"new": "create", "make": "create",
	"mount": "map", "attach": "map", "umount": "unmap", "detach": "unmap",
	"start": "serve", "run": "serve", "daemon": "serve",
	"iscsi": "target", "nvme": "target", "nbd": "serve", "qemu": "vhost", "showmapped": "list-mapped",
	"kill": "stop", "shutdown": "stop",
	"undelete": "recover", "restore": "recover", "grow": "resize",
}

// nearest returns the name that word is most like, "" if it is like none.
func nearest(word string, names []string) string {
	word = strings.ToLower(word)
	found, most := "", nearEnough
	for _, name := range names {
		if word == "" || len(name) < 2 {
			continue
		}
		if likeness := smetrics.JaroWinkler(word, name, 0.7, 4); likeness >= most {
			found, most = name, likeness
		}
	}
	return found
}

// didYouMean is a hint for an error, with a space behind, or nothing.
func didYouMean(name string) string {
	if name == "" {
		return ""
	}
	return fmt.Sprintf("Did you mean %q? ", name)
}

// suggestCommand finds what was meant by a word that is no command here.
func (l *commandLine) suggestCommand(word string) string {
	here, other := l.subcommands(), otherWords[word]
	switch {
	case hasCommand(here, other):
		return other
	case len(l.path) > 0 && hasCommand(l.app.Commands, word): // volume map
		return l.app.Name + " " + word
	case len(l.path) == 0: // create, for volume create
		for _, name := range []string{other, word} { // remove: more have volumes to remove than an MDS
			for _, group := range l.app.Commands {
				if hasCommand(group.Subcommands, name) {
					return group.Name + " " + name
				}
			}
		}
	}
	return nearest(word, visibleNames(here))
}

// suggestFlag is the same for flags.
func suggestFlag(word string, flags []cli.Flag) string {
	names := []string{"help"}
	for _, f := range flags {
		if v, ok := f.(cli.VisibleFlag); ok && v.IsVisible() {
			names = append(names, f.Names()...)
		}
	}
	if name := nearest(strings.TrimLeft(word, "-"), names); name != "" {
		return "--" + name
	}
	return ""
}

func hasCommand(commands []*cli.Command, name string) bool {
	return slices.ContainsFunc(commands, func(c *cli.Command) bool { return !c.Hidden && c.HasName(name) })
}

func visibleNames(commands []*cli.Command) (names []string) {
	for _, c := range commands {
		if !c.Hidden {
			names = append(names, c.Name)
		}
	}
	return names
}

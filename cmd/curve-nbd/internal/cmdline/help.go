package cmdline

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// cli has categories of commands and flags, but sorts them and the flags in them by name. These templates keep the order
// in which a newcomer needs them.

// CommandGroup is a section of the program's help.
type CommandGroup struct {
	Title    string
	Commands []*cli.Command
}

// SetCommands gives an app the commands of the groups, and a help that shows them before the description.
func SetCommands(app *cli.App, groups []CommandGroup) {
	help := "NAME:\n   {{template \"helpNameTemplate\" .}}\n\nUSAGE:\n   {{.UsageText}}\n"
	for _, g := range groups {
		help += "\n" + g.Title + ":\n"
		for _, c := range g.Commands {
			app.Commands = append(app.Commands, c)
			if !c.Hidden {
				help += fmt.Sprintf("   %-12s {{%q}}\n", strings.Join(c.Names(), ", "), c.Usage)
			}
		}
	}
	app.CustomAppHelpTemplate = help + "\nDESCRIPTION:\n   {{template \"descriptionTemplate\" .}}\n"
}

// FlagGroup is a section of a command's help. Names has its flags, separated by spaces. One that ends in "-" is a prefix.
type FlagGroup struct{ Title, Names string }

func (g FlagGroup) has(flag string) bool {
	return slices.ContainsFunc(strings.Fields(g.Names), func(name string) bool {
		return name == flag || strings.HasSuffix(name, "-") && strings.HasPrefix(flag, name)
	})
}

// GroupFlags shows each flag of a command in the first group that has it. The others come first, under OPTIONS.
func GroupFlags(c *cli.Command, groups []FlagGroup) {
	groups = append([]FlagGroup{{Title: "OPTIONS"}}, groups...)
	sections := make([]string, len(groups))
	for i, f := range c.VisibleFlags() {
		at := max(0, slices.IndexFunc(groups, func(g FlagGroup) bool { return g.has(f.Names()[0]) }))
		sections[at] += fmt.Sprintf("   {{(index .VisibleFlags %d).String}}\n", i)
	}
	c.CustomHelpTemplate = "NAME:\n   {{template \"helpNameTemplate\" .}}\n\nUSAGE:\n   {{template \"usageTemplate\" .}}\n\nDESCRIPTION:\n   {{template \"descriptionTemplate\" .}}\n"
	for i, section := range sections {
		if section != "" {
			c.CustomHelpTemplate += "\n" + groups[i].Title + ":\n" + section
		}
	}
}

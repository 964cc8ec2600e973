package cmdline

import (
	"slices"

	"github.com/urfave/cli/v2"
)

// synonyms are names of commands that mean the same. Each group of commands has one of each row at most.
var synonyms = [][]string{{"list", "ls"}, {"rm", "remove", "delete"}, {"create", "add"}}

// findCommand returns the index of the command that a word names, or -1.
func findCommand(commands []*cli.Command, word string) int {
	names := []string{word}
	for _, row := range synonyms {
		if slices.Contains(row, word) {
			names = row
		}
	}
	return slices.IndexFunc(commands, func(c *cli.Command) bool { return slices.ContainsFunc(names, c.HasName) })
}

// respell returns the words for a switch that people know from elsewhere, and that the command does not have.
func respell(c *cli.Command, name string) (words []string, ok bool) {
	switch yes := name == "yes" || name == "y"; {
	case name == "json" && HasFlag(c.Flags, "output"):
		return []string{"--output=json"}, true
	case yes && HasFlag(c.Flags, "yes"):
		return []string{"--yes"}, true
	case yes && HasFlag(c.Flags, "go"):
		return []string{"--go"}, true
	default:
		return nil, yes // the command asks no question
	}
}

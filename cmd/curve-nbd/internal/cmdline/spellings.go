package cmdline

import (
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// findCommand returns the index of the command that a word names, or -1.
func findCommand(commands []*cli.Command, word string) int {
	names := plain.Synonyms(word)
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

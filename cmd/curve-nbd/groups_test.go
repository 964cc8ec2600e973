package main

import (
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

func TestGroupedHelpBeginsWithMapAndLeavesNothingOut(t *testing.T) {
	say := func(words string) string {
		var said strings.Builder
		run(t.Context(), strings.Fields("curve-nbd "+words), &said, &said)
		return said.String()
	}
	top := say("--help")
	if first := regexp.MustCompile(`(?m)^   ([a-z-]+)  `).FindStringSubmatch(top); first == nil || first[1] != "map" {
		t.Errorf("the first command is %q:\n%s", first, top)
	}
	visibleCommands("", newApp(io.Discard, io.Discard).Commands, func(name string, c *cli.Command) {
		if name == c.Name && !strings.Contains(top, " "+c.Usage+"\n") {
			t.Errorf("the help lacks %s", name)
		}
		if c.CustomHelpTemplate == "" {
			return
		}
		help := say(name + " --help")
		for _, f := range c.VisibleFlags() {
			if _, usage, _ := strings.Cut(f.String(), "\t"); !strings.Contains(help, usage) {
				t.Errorf("the help of %s lacks --%s", name, f.Names()[0])
			}
		}
	})
	if said := say("iscsi"); !strings.Contains(said, `"target"`) {
		t.Errorf("iscsi: %s", said)
	}
}

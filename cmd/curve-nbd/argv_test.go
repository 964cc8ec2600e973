package main

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func TestFlagsMayStandAnywhere(t *testing.T) {
	for _, c := range []struct{ name, line, want string }{
		{"flag after argument", "volume create pg --size 10G", "volume create --size=10G -- pg"},
		{"flag before argument", "volume create --size 10G pg", "volume create --size=10G -- pg"},
		{"value after equals", "volume create pg --size=10G", "volume create --size=10G -- pg"},
		{"value with equals in it", "volume list --config=a=b", "volume list --config=a=b"},
		{"one dash", "volume create pg -size 10G", "volume create --size=10G -- pg"},
		{"short alias", "volume create -s 10G pg -o json", "volume create --size=10G --output=json -- pg"},
		{"short alias with equals", "volume info pg -o=json", "volume info --output=json -- pg"},
		{"flag before the command", "--control unix:/x -o json volume list", "volume list --control=unix:/x --output=json"},
		{"flag between command words", "volume -o yaml list", "volume list --output=yaml"},
		{"switch takes no value", "volume rm --purge pg", "volume rm --purge -- pg"},
		{"switch with a value", "volume rm pg --purge=false", "volume rm --purge=false -- pg"},
		{"repeated flag", "serve --nbd-listen unix:/a --nbd-listen tcp:b:1", "serve --nbd-listen=unix:/a --nbd-listen=tcp:b:1"},
		{"negative value", "volume create pg --size -5", "volume create --size=-5 -- pg"},
		{"negative argument", "volume resize pg -5", "volume resize -- pg -5"},
		{"value that looks like a flag", "volume create pg --size --purge", "volume create --size=--purge -- pg"},
		{"value that is two dashes", "volume create pg --size --", "volume create --size=-- -- pg"},
		{"after two dashes all are arguments", "volume info -o json -- --size", "volume info --output=json -- --size"},
		{"argument named like a command", "volume info list", "volume info -- list"},
		{"argument named help", "volume info help", "volume info -- help"},
		{"single dash is an argument", "volume info -", "volume info -- -"},
		{"command alias", "volume ls", "volume list"},
		{"help flag beats mistakes", "volume create --nonsense --help", "volume create --help"},
		{"help command", "help volume create", "volume create --help"},
		{"help in the middle", "volume help create", "volume create --help"},
		{"help alone", "help", "--help"},
		{"version flag", "--version", "version"},
		{"command that needs no subcommand", "chunkserver --zone a", "chunkserver --zone=a"},
		{"subcommand of a command that needs none", "chunkserver --mds a:1 list", "chunkserver list --mds=a:1"},
		{"empty value", "volume list --control=", "volume list --control="},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := cmdline.Tidy(newApp(io.Discard, io.Discard), strings.Fields("curve-nbd "+c.line))
			if err != nil {
				t.Fatal(err)
			}
			if want := strings.Fields("curve-nbd " + c.want); !slices.Equal(got, want) {
				t.Errorf("got  %q\nwant %q", got, want)
			}
		})
	}
}

func TestMistakesOnTheCommandLineAreNamed(t *testing.T) {
	for _, c := range []struct{ name, line, says string }{
		{"no command", "", "missing command"},
		{"no subcommand", "volume", "create, list, info"},
		{"unknown command", "volme list", `unknown command "volme"`},
		{"unknown command, suggestion", "volme list", `Did you mean "volume"?`},
		{"unknown subcommand", "volume lst", `Did you mean "list"?`},
		{"command of a group, without it", "create pg", `Did you mean "volume create"?`},
		{"command, behind a group", "volume map pg", `Did you mean "curve-nbd map"?`},
		{"command by another name", "volume del pg", `Did you mean "rm"?`},
		{"command of a group by another name", "remove pg", `Did you mean "volume rm"?`},
		{"unknown flag without a command", "--vresion", `unknown flag --vresion. Did you mean "--version"?`},
		{"unknown flag", "volume create pg --sise 1G", `unknown flag --sise. Did you mean "--size"?`},
		{"flag of another command", "volume list --purge", "unknown flag --purge"},
		{"unknown flag says which without its value", "volume list --colour=red", "unknown flag --colour"},
		{"argument of a command with subcommands", "chunkserver lst", `Did you mean "list"?`},
		{"flag of the server for a subcommand", "chunkserver list --zone a", "unknown flag --zone"},
		{"value missing", "volume create pg --size", "--size needs a value"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := cmdline.Tidy(newApp(io.Discard, io.Discard), strings.Fields("curve-nbd "+c.line))
			if !errors.Is(err, plain.ErrUsage) || !strings.Contains(err.Error(), c.says) {
				t.Errorf("got %v, want a usage error that says %q", err, c.says)
			}
		})
	}
}

// A wrong hint is worse than none.
func TestNothingIsSuggestedThatIsNotNear(t *testing.T) {
	for _, line := range []string{
		"frobnicate", "volume explode", "volume x", "cluster delete", "volume list --colour", "volume list -x", "--nonsense", "chunkserver pg-data",
	} {
		_, err := cmdline.Tidy(newApp(io.Discard, io.Discard), strings.Fields("curve-nbd "+line))
		if !errors.Is(err, plain.ErrUsage) || strings.Contains(err.Error(), "Did you mean") {
			t.Errorf("%s: got %v, want a usage error without a hint", line, err)
		}
	}
	if _, err := cmdline.Tidy(newApp(io.Discard, io.Discard), []string{"curve-nbd", "", "--é"}); !errors.Is(err, plain.ErrUsage) {
		t.Errorf("an empty word: got %v, want a usage error", err)
	}
}

// cmdline.Tidy reads a flag before it knows the command, so a name must always be
// the same kind of flag; and a command either has subcommands or an action.
func TestCommandTreeIsUnambiguous(t *testing.T) {
	app := newApp(io.Discard, io.Discard)
	kinds := map[string]bool{}
	both := []string{"chunkserver", "mds", "health"} // a server by itself, whose subcommands ask about all; health and its mutes
	cmdline.EachCommand(app.Commands, func(c *cli.Command) {
		if (c.Action == nil) == (len(c.Subcommands) == 0) && !slices.Contains(both, c.Name) {
			t.Errorf("%s must have an action or subcommands, not both or neither", c.Name)
		}
		if c.Usage == "" || !strings.Contains(c.Description, "curve-nbd") {
			t.Errorf("%s: help needs a line of usage and an example", c.Name)
		}
		for _, f := range c.Flags {
			for _, name := range f.Names() {
				if kind, seen := kinds[name]; seen && kind != cmdline.TakesValue(f) && name != "data" {
					t.Errorf("flag %s takes a value in one command and none in another", name)
				}
				kinds[name] = cmdline.TakesValue(f)
			}
		}
	})
}

func FuzzTidyArgv(f *testing.F) {
	f.Add("volume create pg --size 10G -o json")
	f.Add("--version help -- -5 --=")
	f.Add("volume rm --purge=x -h --")
	f.Fuzz(func(t *testing.T, line string) {
		got, err := cmdline.Tidy(newApp(io.Discard, io.Discard), append([]string{"curve-nbd"}, strings.Fields(line)...))
		if err != nil {
			if !errors.Is(err, plain.ErrUsage) {
				t.Fatalf("%q: %v is not a usage error", line, err)
			}
			return
		}
		again, err := cmdline.Tidy(newApp(io.Discard, io.Discard), slices.Clone(got))
		if err != nil || !slices.Equal(got, again) {
			t.Fatalf("%q became %q, and that %q (%v): tidying must end after once", line, got, again, err)
		}
	})
}

func TestCurvesFlags(t *testing.T) {
	for line, want := range map[string]string{
		"-v":                                     "version",
		"--read_only --try_netlink map v":        "map --read-only --try-netlink -- v",
		"map v --nebd_conf=/a_b --nbds-max 4":    "map --nebd-conf=/a_b --nbds_max=4 -- v",
		"unmap --retry-times 3 --sleep_ms 100 v": "unmap --retry_times=3 --sleep_ms=100 -- v",
		"map v --timeout 7200":                   "map --reattach-timeout=2h0m0s -- v",
		"map v --timeout 10":                     "map --timeout=5s --reattach-timeout=10s -- v",
		"map v --timeout 0":                      "map -- v",
		"map v --timeout 7200s":                  "map --timeout=2h0m0s -- v",
	} {
		got, err := cmdline.Tidy(newApp(io.Discard, io.Discard), strings.Fields("curve-nbd "+line))
		if err != nil || strings.Join(got[1:], " ") != want {
			t.Errorf("%s: %q, %v; want %s", line, got, err, want)
		}
	}
	if _, err := cmdline.Tidy(newApp(io.Discard, io.Discard), strings.Fields("curve-nbd map v --timeout 9 --reattach-timeout 1h")); !errors.Is(err, plain.ErrUsage) {
		t.Errorf("two times until IO fails: %v", err)
	}
}

func TestBackgroundFlagIsTakenOut(t *testing.T) {
	for _, c := range []struct {
		name       string
		given, got []string
	}{
		{"as it is written", []string{"serve", "--replace", "--background"}, []string{"serve", "--replace"}},
		{"with one dash", []string{"serve", "-background", "--memory"}, []string{"serve", "--memory"}},
		{"with a value", []string{"serve", "--background=true"}, []string{"serve"}},
		{"what only looks like it", []string{"serve", "--data-dir", "background", "--backgrounds"}, []string{"serve", "--data-dir", "background", "--backgrounds"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := withoutBackground(c.given); !slices.Equal(got, c.got) {
				t.Errorf("%q, want %q", got, c.got)
			}
		})
	}
}

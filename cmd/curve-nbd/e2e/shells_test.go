//go:build !quick

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
)

// bashCompletion is a package that loads scripts when they are needed.
const bashCompletion = "/usr/share/bash-completion/bash_completion"

// shells are started as somebody does who works in them, and print a prompt that says so.
// All but the bare one find the script by themselves.
var shells = []struct {
	name   string
	script string // below the home
	start  string
	args   []string
}{
	{"bash", "script", `PS1='ready> '; source script`, []string{"--rcfile", "start", "-i"}},
	{"bash with bash-completion", ".local/share/bash-completion/completions/curve-nbd",
		`PS1='ready> '; source ` + bashCompletion, []string{"--rcfile", "start", "-i"}},
	{"zsh", "functions/_curve-nbd", `PS1='ready> '; fpath=(~/functions $fpath); autoload -U compinit; compinit -u -D`, []string{"-d", "-i"}},
	{"fish", ".config/fish/completions/curve-nbd.fish",
		`function fish_prompt; echo -n 'ready> '; end; function fish_greeting; end`, []string{"--init-command", "source start"}},
}

// The Tab key in real shells: what stands in the line after it is what the program gets.
func TestTabCompletesInEveryShell(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	g.must("volume", "create", "pg-data", "--size", "1M")
	g.must("target", "create", vm1)
	for _, shell := range shells {
		t.Run(shell.name, func(t *testing.T) {
			name, _, _ := strings.Cut(shell.name, " ")
			need.Tools(t, name)
			if strings.Contains(shell.start, bashCompletion) {
				need.Tools(t, bashCompletion)
			}
			cmd := exec.Command(name, shell.args...)
			cmd.Dir = homeForShell(t, name, shell.script, shell.start)
			cmd.Env = []string{"CURVE_CONTROL=" + g.control, "CURVE_CONFIG=" + os.DevNull, "HOME=" + cmd.Dir, "TERM=dumb", "PATH=" + cmd.Dir + ":/usr/bin:/bin"}
			term := onTerminal(t, 200, cmd)
			term.await(0, "ready> ")
			for _, c := range []struct{ name, typed, want string }{
				{"commands and volumes", "volu\tinfo pg\t", "volume info pg-data"},
				{"a flag and its value", "volume create --block\t5\t", "volume create --block-size 512"},
				{"a value behind an equals sign", "volume list --output=y\t", "volume list --output=yaml"},
				{"behind flags with values", "--control " + g.control + " -o json volume in\tpg\t", "--control " + g.control + " -o json volume info pg-data"},
				{"a name with a colon", "target info iqn.2026-11.io.curve:v\t", "target info " + vm1},
				{"a file", "serve --config set\t", "serve --config settings.yaml"},
				{"a file behind an equals sign", "serve --config=set\t", "serve --config=settings.yaml"},
				{"a directory, with no file of that name", "serve --data-dir vol\t", "serve --data-dir volumes"},
				{"a file with a space", "serve --config sp\tx\t", "serve --config spaced name/x"},
				{"a socket", "volume list --control un\t./so\t", "volume list --control unix:./socket"},
				{"nothing", "volume create set\t", "volume create set"},
			} {
				from := len(term.shown())
				term.press("curve-nbd " + c.typed + "\r")
				// zsh takes the slash of a directory back.
				if got := strings.Replace(term.await(from, "]]"), "/]]", "]]", 1); !strings.Contains(got, "[["+c.want+"]]") {
					t.Errorf("%s: %q became %q, want %q", c.name, c.typed, got, c.want)
				}
			}
		})
	}
}

// homeForShell has files to complete, and a curve-nbd that shows its arguments when it is
// not asked for completions.
func homeForShell(t *testing.T, shell, place, start string) string {
	t.Helper()
	home := socketDir(t)
	script, err := exec.Command(program, "completion", shell).Output()
	must(t, err)
	for name, text := range map[string]string{
		place: string(script), "start": start, ".zshrc": start, "settings.yaml": "", "socket": "", "volumes.txt": "", "volumes/x": "", "spaced name/x": "",
		".local/share/fish/generated_completions/x": "", // else fish makes them, of all manual pages
		"curve-nbd": "#!/bin/sh\ncase $1 in __complete) exec '" + program + "' \"$@\" ;; esac\necho \"[[$*]]\"\n",
	} {
		path := filepath.Join(home, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		testkit.InstallProgram(t, path, []byte(text))
	}
	return home
}

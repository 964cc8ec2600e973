package main

import (
	"io"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
)

func TestShippedProgramHasNoHiddenFlagOrCommandForTests(t *testing.T) {
	helpers := []string{"claim-device", "change-device", "release-devices", "hold-frozen"} // the program starts these itself
	var check func(commands []*cli.Command)
	check = func(commands []*cli.Command) {
		for _, c := range commands {
			if c.Hidden && !slices.Contains(helpers, c.Name) {
				t.Errorf("the command %s is hidden", c.Name)
			}
			for _, f := range c.Flags {
				name := f.Names()[0]
				if reflect.ValueOf(f).Elem().FieldByName("Hidden").Bool() && !cmdline.HasFlag(plantedChunkserverFlags(), name) {
					t.Errorf("%s --%s is hidden: show it, or move it to planted.go", c.Name, name)
				}
			}
			check(c.Subcommands)
		}
	}
	check(newApp(io.Discard, io.Discard).Commands)
}

func TestShippedProgramReadsNoVariableForTests(t *testing.T) {
	const sources = `{{if and .Module .Module.Main}}{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{end}}`
	list, err := exec.Command("go", "list", "-tags=", "-deps", "-f", sources).Output()
	if err != nil {
		t.Fatal(err)
	}
	read := regexp.MustCompile(`(?:Getenv|LookupEnv)\("(\w+)"`)
	// Settings are not among these. They come from the flags, and the reference lists them.
	ofOtherPrograms := regexp.MustCompile(`^(AWS_.*|SUDO_.*|XDG_.*|HOME|NOTIFY_SOCKET|MAINPID)$`)
	for file := range strings.Lines(string(list)) {
		text, err := os.ReadFile(strings.TrimSpace(file))
		if err != nil {
			t.Fatal(err)
		}
		for _, found := range read.FindAllStringSubmatch(string(text), -1) {
			if !ofOtherPrograms.MatchString(found[1]) {
				t.Errorf("%s reads %s: make it a setting", strings.TrimSpace(file), found[1])
			}
		}
	}
}

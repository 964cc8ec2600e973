//go:build !quick

package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/surface"
)

var extendSurface = flag.Bool("extend-surface", false, "add what is new to "+surfaceFile)

// Programs that were written against a release keep working: nothing in the list goes or changes.
func TestSurfaceIsKept(t *testing.T) {
	var packages []string
	for _, p := range listPackages(t) {
		packages = append(packages, p.ImportPath)
	}
	ofSources, err := surface.Of(repoRoot(t), packages...)
	if err != nil {
		t.Fatal(err)
	}
	present := surface.Merge(ofSources, commandSurface(newApp(io.Discard, io.Discard).Commands, ""), exitSurface())
	text, err := os.ReadFile(surfaceFile)
	if err != nil {
		t.Fatal(err)
	}
	listed := surface.Merge(strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' }))
	if *extendSurface {
		listed = surface.Merge(listed, present)
		if err := os.WriteFile(surfaceFile, []byte(strings.Join(listed, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if gone := surface.Missing(listed, present); len(gone) > 0 {
		t.Errorf("programs may depend on these, which are gone or have changed; keep them beside what is new:\n%s", strings.Join(gone, "\n"))
	}
	if added := surface.Missing(present, listed); len(added) > 0 {
		t.Errorf("these are new; if they are to stay for ever, run `go test ./cmd/curve-nbd -run TestSurface -extend-surface`, "+
			"otherwise unexport them or move them below internal/:\n%s", strings.Join(added, "\n"))
	}
}

func exitSurface() (lines []string) {
	for _, row := range exitTable {
		lines = append(lines, fmt.Sprintf("exit %d %v", row.code, row.err))
	}
	return lines
}

// commandSurface lists commands, flags and settings. parent has the words before the commands.
func commandSurface(commands []*cli.Command, parent string) (lines []string) {
	for _, c := range commands {
		path := parent + c.Name
		lines = append(lines, "command "+path)
		for _, alias := range c.Aliases {
			lines = append(lines, fmt.Sprintf("command %s alias %s", path, alias))
		}
		for _, f := range c.Flags {
			name, fields := f.Names()[0], reflect.ValueOf(f).Elem()
			if cmdline.HasFlag(plantedChunkserverFlags(), name) {
				continue
			}
			at := fmt.Sprintf("flag %s --%s", path, name)
			lines = append(lines, at+" "+strings.TrimSuffix(fields.Type().Name(), "Flag"))
			for _, alias := range f.Names()[1:] {
				lines = append(lines, at+" alias "+alias)
			}
			// A default that the help describes in words may depend on the machine or the user.
			if value := fields.FieldByName("Value"); fields.FieldByName("DefaultText").String() == "" && value.Kind() != reflect.Pointer {
				lines = append(lines, fmt.Sprintf("%s default %q", at, fmt.Sprint(value.Interface())))
			}
			for _, variable := range f.(cli.DocGenerationFlag).GetEnvVars() {
				lines = append(lines, at+" env "+variable)
			}
			if cmdline.IsSetting(f) && name != "config" && cmdline.HasFlag(c.Flags, "config") {
				lines = append(lines, at+" key "+cmdline.SettingKey(name))
			}
		}
		lines = append(lines, commandSurface(c.Subcommands, path+" ")...)
	}
	return lines
}

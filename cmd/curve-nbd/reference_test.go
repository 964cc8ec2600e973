package main

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
)

var rewriteReference = flag.Bool("rewrite-reference", false, "rewrite the generated parts of docs/reference")

// generatedMark divides a page into its introduction and the part that is generated.
const generatedMark = "<!-- The rest is generated: go test ./cmd/curve-nbd -run TestReference -rewrite-reference -->\n"

// surfaceFile lists what released programs may depend on, one fact a line.
const surfaceFile = "testdata/surface.txt"

func TestReferenceOfCommandsIsCurrent(t *testing.T) {
	checkGenerated(t, "commands.md", commandReference(newApp(io.Discard, io.Discard)))
}

func TestReferenceOfSettingsIsCurrent(t *testing.T) {
	checkGenerated(t, "settings.md", settingReference(newApp(io.Discard, io.Discard)))
}

// The page has a row for every metric, with its labels, and no other row. TestSurfaceIsKept compares
// surfaceFile with the program.
func TestReferenceOfMetricsIsCurrent(t *testing.T) {
	surface, err := os.ReadFile(surfaceFile)
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile(referencePath(t, "metrics.md"))
	if err != nil {
		t.Fatal(err)
	}
	want := regexp.MustCompile(`(?m)^metric .*$`).FindAllString(string(surface), -1)
	var listed []string
	for _, row := range regexp.MustCompile("(?m)^\\| `(curve_\\w+)(?:\\{(.*?)\\})?` \\|").FindAllStringSubmatch(string(page), -1) {
		listed = append(listed, "metric "+row[1])
		for _, label := range strings.FieldsFunc(row[2], func(r rune) bool { return r == ',' }) {
			listed = append(listed, "metric "+row[1]+" label "+label)
		}
	}
	for _, line := range want {
		if !slices.Contains(listed, line) {
			t.Errorf("metrics.md lacks %s", line)
		}
	}
	for _, line := range listed {
		if !slices.Contains(want, line) {
			t.Errorf("metrics.md lists %s, which the program does not have", line)
		}
	}
}

func referencePath(t *testing.T, page string) string {
	t.Helper()
	return filepath.Join(repoRoot(t), "docs", "reference", page)
}

// checkGenerated compares the text after a page's generatedMark with want.
func checkGenerated(t *testing.T, page, want string) {
	t.Helper()
	text, err := os.ReadFile(referencePath(t, page))
	if err != nil {
		t.Fatal(err)
	}
	introduction, got, found := strings.Cut(string(text), generatedMark)
	switch {
	case !found:
		t.Fatalf("%s lacks the line %s", page, generatedMark)
	case *rewriteReference:
		if err := os.WriteFile(referencePath(t, page), []byte(introduction+generatedMark+want), 0o644); err != nil {
			t.Fatal(err)
		}
	case got != want:
		t.Errorf("%s is stale: run `go test ./cmd/curve-nbd -run TestReference -rewrite-reference`", page)
	}
}

// visibleCommands calls visit for each command that the help lists, with the words that name it.
func visibleCommands(parent string, commands []*cli.Command, visit func(name string, c *cli.Command)) {
	for _, c := range commands {
		if !c.Hidden {
			visit(parent+c.Name, c)
			visibleCommands(parent+c.Name+" ", c.Subcommands, visit)
		}
	}
}

// sharedFlagUses is how many commands must have the same flag for it to be described only once.
const sharedFlagUses = 8

func commandReference(app *cli.App) string {
	uses := map[string]int{}
	visibleCommands("", app.Commands, func(_ string, c *cli.Command) {
		for _, f := range c.VisibleFlags() {
			uses[flagRow(f)]++
		}
	})
	var page strings.Builder
	page.WriteString("\n| command | purpose |\n|---|---|\n")
	for _, c := range app.VisibleCommands() {
		fmt.Fprintf(&page, "| [`%s`](#%s) | %s |\n", c.Name, c.Name, c.Usage)
	}
	page.WriteString("\n## Common options\n\n" + flagHeader)
	for _, row := range slices.Sorted(maps.Keys(uses)) {
		if uses[row] >= sharedFlagUses {
			page.WriteString(row)
		}
	}
	visibleCommands("", app.Commands, func(name string, c *cli.Command) {
		level := "##"
		if name != c.Name {
			level = "###"
		}
		fmt.Fprintf(&page, "\n%s %s\n\n`%s`: %s.", level, name, strings.TrimSpace(app.Name+" "+name+" "+c.ArgsUsage), c.Usage)
		for _, alias := range c.Aliases {
			fmt.Fprintf(&page, " Alias: `%s`.", alias)
		}
		page.WriteString("\n")
		if c.Description != "" {
			fmt.Fprintf(&page, "\n```text\n%s\n```\n", c.Description)
		}
		var own, common []string
		for _, f := range c.VisibleFlags() {
			if uses[flagRow(f)] >= sharedFlagUses {
				common = append(common, "`--"+f.Names()[0]+"`")
			} else {
				own = append(own, flagRow(f))
			}
		}
		if len(own) > 0 {
			page.WriteString("\n" + flagHeader + strings.Join(own, ""))
		}
		if len(common) > 0 {
			fmt.Fprintf(&page, "\nCommon options: %s.\n", strings.Join(common, ", "))
		}
	})
	return page.String()
}

const flagHeader = "| option | meaning |\n|---|---|\n"

// flagRow is a flag's line of --help as a row of a table.
func flagRow(f cli.Flag) string {
	names, usage, _ := strings.Cut(f.String(), "\t")
	names, _, repeatable := strings.Cut(names, " [ ")
	usage, _, _ = strings.Cut(usage, " [$")
	usage = strings.TrimSuffix(usage, " (default: false)")
	if repeatable {
		usage += "; repeatable"
	}
	escape := strings.NewReplacer("|", `\|`)
	return fmt.Sprintf("| `%s` | %s |\n", escape.Replace(names), strings.NewReplacer("$", `\$`, "~", `\~`).Replace(escape.Replace(usage)))
}

// settingReference lists each setting with the top-level commands that read it.
func settingReference(app *cli.App) string {
	readers := map[string][]string{}
	visibleCommands("", app.Commands, func(name string, c *cli.Command) {
		top, _, _ := strings.Cut(name, " ")
		link := fmt.Sprintf("[%s](commands.md#%s)", top, top)
		for _, f := range c.VisibleFlags() {
			if flag := f.Names()[0]; cmdline.IsSetting(f) && flag != "config" && !slices.Contains(readers[flag], link) {
				readers[flag] = append(readers[flag], link)
			}
		}
	})
	var page strings.Builder
	page.WriteString("\n| key | variable | read by |\n|---|---|---|\n")
	for _, flag := range slices.Sorted(maps.Keys(readers)) {
		by := strings.Join(readers[flag], ", ")
		if len(readers[flag]) >= sharedFlagUses {
			by = "[many commands](commands.md#common-options)"
		}
		fmt.Fprintf(&page, "| `%s` | `%s` | %s |\n", cmdline.SettingKey(flag), cmdline.Env(flag)[0], by)
	}
	return page.String()
}

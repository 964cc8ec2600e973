package main

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/internal/each"
)

var (
	linkIn    = regexp.MustCompile(`\]\(([^):]*)\)`) // to another page or file, not to the web
	goFileIn  = regexp.MustCompile("`([a-z0-9_/]+\\.go)`")
	headingIn = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInSlug = regexp.MustCompile(`[^a-z0-9 _-]`)
)

// slugs are the names by which links find the headings of a page.
func slugs(page string) map[string]bool {
	found := map[string]bool{"": true}
	for _, m := range headingIn.FindAllStringSubmatch(page, -1) {
		found[strings.ReplaceAll(notInSlug.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
	}
	return found
}

// A page that names a file which has moved sends its reader nowhere. Go files are named
// from the page's directory or from the top.
func TestLayoutPagesNameWhatExists(t *testing.T) {
	tree := os.DirFS(repoRoot(t))
	for _, file := range projectFiles(t) {
		if path.Ext(file) != ".md" {
			continue
		}
		text, err := fs.ReadFile(tree, file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range linkIn.FindAllStringSubmatch(string(text), -1) {
			target, heading, _ := strings.Cut(m[1], "#")
			at := path.Join(path.Dir(file), target)
			if target == "" {
				at = file
			}
			if to, err := fs.ReadFile(tree, at); err != nil {
				t.Errorf("%s has a link to %s: %v", file, m[1], err)
			} else if !slugs(string(to))[heading] {
				t.Errorf("%s has a link to %s, which has no such heading", file, m[1])
			}
		}
		for _, m := range goFileIn.FindAllStringSubmatch(string(text), -1) {
			_, beside := fs.Stat(tree, path.Join(path.Dir(file), m[1]))
			_, below := fs.Stat(tree, m[1])
			if beside != nil && below != nil {
				t.Errorf("%s names %s, which does not exist", file, m[1])
			}
		}
	}
}

var (
	citedRow = regexp.MustCompile(`(?m)^\| \[[^]]*\]\((docs/[^#)]*)#([^)]*)\) (\|.*)$`)
	figureIn = regexp.MustCompile(`\d (IOPS|MiB/s|transactions/s|ms|s)\b`)
)

// The README repeats measured figures only in table rows whose first cell links to their section of a page. That section
// must have a row with the same label and the same figures, in the same order.
func TestReadmeRepeatsTheFiguresOfTheirPages(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(path.Join(repoRoot(t), name))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	readme := read("README.md")
	rows := citedRow.FindAllStringSubmatch(readme, -1)
	if len(rows) == 0 {
		t.Fatal("the README has no row that links to its figures")
	}
	for _, row := range rows {
		page, heading := row[1], row[2]
		cells := each.Map(strings.Split(strings.Trim(row[3], "|"), "|"), regexp.QuoteMeta)
		sameRow := regexp.MustCompile(`(?m)^\|` + strings.Join(cells, `\|(.*\|)?`) + `\|`)
		hasRow := func(section string) bool { return slugs("#" + section)[heading] && sameRow.MatchString(section) }
		if !slices.ContainsFunc(strings.Split(read(page), "\n#"), hasRow) {
			t.Errorf("%s#%s has no row like %s", page, heading, row[3])
		}
	}
	for line := range strings.Lines(citedRow.ReplaceAllString(readme, "")) {
		if figureIn.MatchString(line) {
			t.Errorf("no page confirms the figure in: %s", line)
		}
	}
}

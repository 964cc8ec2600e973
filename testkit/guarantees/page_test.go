package guarantees

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite-reference", false, "write docs/reference/guarantees.md instead of comparing it")

const (
	root           = "../.."
	pagePath       = "docs/reference/guarantees.md"
	rewriteCommand = "go test ./testkit/guarantees -run TestPage -rewrite-reference"
)

const pageHead = `# Guarantees

Each promise of the [README](../../README.md#what-to-rely-on) consists of the rules below. A *cell* is one rule for one
front end on one backend. %d cells are tested, and say "yes". The other %d cannot hold or do not apply, and give the
number of the [reason](#reasons).

The tests run in one process. Scripted clients speak the real protocols, and a scripted kernel drives the block device.
CurveBS is a fake that is compared with recordings of real servers. This page is generated from the table of the tests
by %#q.

In the *forwarded* columns, a host is logged in at two gateways, and sends its commands through the one that does not own
the unit. That one is drained, so that the unit stays where it is. "Its gateway" in a rule is the owner, and the
forwarding gateway stops and starts with it. On CurveBS, only the targets of these columns share their records, as
gateways with a common MDS group do.

No rule about fencing holds with %#q. Curve's own client can write without raising a volume's epoch, so a
client that it has outdated may go unrecognised.
`

func renderPage() string {
	var body strings.Builder
	var reasons []*limit
	var tested, impossible int
	mark := func(l *limit) string {
		if l == nil {
			tested++
			return "yes"
		}
		impossible++
		if !slices.Contains(reasons, l) {
			reasons = append(reasons, l)
		}
		return fmt.Sprintf("(%d)", slices.Index(reasons, l)+1)
	}
	for _, p := range promises {
		fmt.Fprintf(&body, "\n## %s\n", p.title)
		renderRules(&body, p.rules, mark)
		if len(p.elsewhere) > 0 {
			body.WriteString("\n| rule | test |\n|---|---|\n")
		}
		for _, c := range p.elsewhere {
			fmt.Fprintf(&body, "| %s | `%s` in `%s` |\n", c.text, c.test, c.dir)
		}
	}
	body.WriteString("\n## Reasons\n\n")
	for i, l := range reasons {
		fmt.Fprintf(&body, "%d. %s\n", i+1, l.reason)
	}
	return fmt.Sprintf(pageHead, tested, impossible, rewriteCommand, "--curve-unfenced") + body.String()
}

// renderRules writes a table with a column for each front end. Backends with the same results share a line.
func renderRules(w io.Writer, rules []rule, mark func(*limit) string) {
	if len(rules) == 0 {
		return
	}
	fmt.Fprint(w, "\n| rule | backend |")
	for _, f := range frontEnds {
		fmt.Fprintf(w, " %s |", f.name)
	}
	fmt.Fprintf(w, "\n|%s\n", strings.Repeat("---|", 2+len(frontEnds)))
	for _, r := range rules {
		var lines []string
		names := map[string][]string{}
		for _, b := range backends {
			line := ""
			for _, f := range frontEnds {
				line += " " + mark(r.limitOf(f, b)) + " |"
			}
			names[line] = append(names[line], b.name)
			if len(names[line]) == 1 {
				lines = append(lines, line)
			}
		}
		if len(lines) == 1 {
			names[lines[0]] = []string{"all"}
		}
		text := r.text
		for _, line := range lines {
			fmt.Fprintf(w, "| %s | %s |%s\n", text, strings.Join(names[line], ", "), line)
			text = ""
		}
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(name)
	must(t, err)
	return string(data)
}

func TestPageIsUpToDate(t *testing.T) {
	if file := filepath.Join(root, pagePath); *rewrite {
		must(t, os.WriteFile(file, []byte(renderPage()), 0o644))
	} else if readFile(t, file) != renderPage() {
		t.Errorf("%s is out of date: run %s", pagePath, rewriteCommand)
	}
}

func TestReadmeMakesThePromisesOfTheTable(t *testing.T) {
	_, section, _ := strings.Cut(readFile(t, filepath.Join(root, "README.md")), "\n## What to rely on\n")
	section, _, _ = strings.Cut(section, "\n## ")
	if !strings.Contains(section, "("+pagePath+")") {
		t.Errorf("the README's promises do not link to %s, which has their exceptions", pagePath)
	}
	section = regexp.MustCompile(`\[(.*?)\]\(.*?\)`).ReplaceAllString(section, "$1")
	var got, want []string
	for _, item := range strings.Split(section, "\n- ")[1:] {
		title, _, _ := strings.Cut(strings.TrimPrefix(item, "**"), "**")
		got = append(got, strings.TrimSuffix(title, "."))
	}
	for _, p := range promises {
		want = append(want, p.title)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the README promises\n%q\nand the table has\n%q", got, want)
	}
}

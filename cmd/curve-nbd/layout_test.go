package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
)

const modulePath = "github.com/opencurve/curve-nbd"

// floors lists the top folders from the top down. A package may import from its own folder and from lower floors.
var floors = [][]string{
	{"scripts", "testkit"},
	{"cmd"},
	{"daemon"},
	{"operate"},
	{"nvme"}, // it keeps its subsystems in iscsi/registry
	{"iscsi", "nbd", "vhost"},
	{"gateway"},
	{"volume"},
	{"pki"},
	{"storage"},
	{"backend"},
	{"internal"},
}

// mayUse confines foreign packages to the folders that they belong to.
var mayUse = map[string][]string{
	"github.com/urfave/cli":        {"cmd"},
	"github.com/jedib0t/go-pretty": {"cmd"},
	"google.golang.org/grpc":       {"cmd", "daemon", "operate", "gateway/control", "storage/chunkserver", "storage/mds", "backend/pb", "backend/remote"},
	"github.com/hashicorp/raft":    {"storage/copyset", "storage/raft", "storage/mds/replicated"},
	"github.com/minio":             {"gateway/backup/objects", "gateway/backup/awsconfig"},
	"go.etcd.io/bbolt":             {"storage/mds/store"},
	"github.com/mdlayher":          {"nbd/kernel"},
	"github.com/gostor/gotgt":      {"scripts/bench", "gateway/vdisk/examples/gotgt"},
	"github.com/sirupsen/logrus":   {"scripts/bench"},
	"testing":                      {"testkit", "gateway/stream/streamtest", "gateway/vdisk/internal/qemutest"},
}

// vagueNames say nothing about what is inside.
var vagueNames = []string{"util", "utils", "common", "helper", "helpers", "types", "pkg", "misc", "lib"}

// listedPackage is what `go list -json` says of a package; Imports are those of
// the production code.
type listedPackage struct {
	ImportPath string
	Name       string
	Imports    []string
}

func TestLayoutImportsPointDown(t *testing.T) {
	packages := listPackages(t)
	if len(packages) < len(floors) {
		t.Fatalf("go list found %d packages, there must be more", len(packages))
	}
	for _, violation := range checkImports(packages) {
		t.Error(violation)
	}
}

func TestLayoutTopLevelHoldsOnlyWhatIsPrescribed(t *testing.T) {
	for _, file := range projectFiles(t) {
		if top, _, _ := strings.Cut(file, "/"); !topLevelAllows(top) {
			t.Errorf("%s does not belong at the top level: it holds %s and dot-files", top, strings.Join(testkit.Sources, ", "))
		}
	}
}

func TestLayoutNoQuickTestIsInAFileThatMakeTestLeavesOut(t *testing.T) {
	for _, file := range projectFiles(t) {
		if !strings.HasSuffix(file, "_test.go") {
			continue
		}
		text, _ := os.ReadFile(filepath.Join(repoRoot(t), file)) // it may just have been deleted
		if first, rest, _ := strings.Cut(string(text), "\n"); strings.Contains(first, "!quick") && strings.Contains(rest, "tier.Quick") {
			t.Errorf("%s adds a test to the quick tier: remove its build constraint", file)
		}
	}
}

// projectFiles lists the files that git tracks, so that what a user has left in a checkout fails no test.
func projectFiles(t *testing.T) []string {
	t.Helper()
	files, err := need.TrackedFiles(repoRoot(t))
	if err != nil {
		need.Missing(t, "only a git checkout of this user tells which files are the project's: %v", err)
	}
	return files
}

// The rules are worth nothing if breaking them goes unnoticed.
func TestLayoutCheckerFindsPlantedViolations(t *testing.T) {
	for _, c := range []struct {
		name string
		pkg  listedPackage
		want string
	}{
		{"the contract imports a server", planted("backend", "storage/mds"), "backend must not import storage/mds"},
		{"a helper knows volumes", planted("internal/waits", "backend"), "internal/waits must not import backend"},
		{"gateway imports a front end", planted("gateway", "nbd"), "gateway must not import nbd"},
		{"one floor", planted("nbd/device", "iscsi"), "nbd/device must not import iscsi"},
		{"a test double in production", planted("cmd/curve-nbd", "testkit/crashfs"), "must not import testkit/crashfs"},
		{"testing in production", foreign("volume", "testing"), "volume must not import testing"},
		{"cli outside cmd", foreign("gateway", "github.com/urfave/cli/v2"), "gateway must not import github.com/urfave/cli/v2"},
		{"gRPC on the IO path", foreign("volume", "google.golang.org/grpc/codes"), "volume must not import google.golang.org/grpc/codes"},
		{"a folder without a floor", planted("proxy"), "proxy is on no floor"},
		{"a vague directory", planted("nbd/util"), `"util"`},
		{"a vague name", listedPackage{ImportPath: modulePath + "/volume", Name: "common"}, `"common"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			found := checkImports([]listedPackage{c.pkg})
			if !slices.ContainsFunc(found, func(v string) bool { return strings.Contains(v, c.want) }) {
				t.Errorf("found %q, want one that says %q", found, c.want)
			}
		})
	}
	if topLevelAllows("pkg") || topLevelAllows("tests") || !topLevelAllows(".gitignore") {
		t.Error("the top level takes what it must not, or refuses a dot-file")
	}
}

func planted(from string, to ...string) listedPackage {
	p := listedPackage{ImportPath: modulePath + "/" + from, Name: path.Base(from)}
	for _, i := range to {
		p.Imports = append(p.Imports, modulePath+"/"+i)
	}
	return p
}

func foreign(from, imported string) listedPackage {
	return listedPackage{ImportPath: modulePath + "/" + from, Name: path.Base(from), Imports: []string{imported}}
}

// checkImports returns one line for every rule that the packages break.
func checkImports(packages []listedPackage) []string {
	var found []string
	for _, p := range packages {
		from := strings.TrimPrefix(p.ImportPath, modulePath+"/")
		for _, word := range append(strings.Split(from, "/"), p.Name) {
			if slices.Contains(vagueNames, word) {
				found = append(found, fmt.Sprintf("%s: the name %q says nothing about what is inside", from, word))
			}
		}
		if floorOf(from) < 0 {
			found = append(found, from+" is on no floor")
		}
		for _, imported := range p.Imports {
			if violation := checkImport(from, imported); violation != "" {
				found = append(found, violation)
			}
		}
	}
	return found
}

func checkImport(from, imported string) string {
	if to, ours := strings.CutPrefix(imported, modulePath+"/"); ours && topOf(to) != topOf(from) && floorOf(to) <= floorOf(from) {
		return fmt.Sprintf("%s must not import %s, which is not on a lower floor", from, to)
	}
	for foreign, users := range mayUse {
		if within(imported, foreign) && !slices.ContainsFunc(users, func(user string) bool { return within(from, user) }) {
			return fmt.Sprintf("%s must not import %s: only %s may", from, imported, strings.Join(users, ", "))
		}
	}
	return ""
}

func topOf(pkg string) string {
	top, _, _ := strings.Cut(pkg, "/")
	return top
}

func floorOf(pkg string) int {
	return slices.IndexFunc(floors, func(floor []string) bool { return slices.Contains(floor, topOf(pkg)) })
}

func within(pkg, folder string) bool { return strings.HasPrefix(pkg+"/", folder+"/") }

func topLevelAllows(name string) bool {
	return strings.HasPrefix(name, ".") || name == "LICENSE" || slices.Contains(testkit.Sources, name)
}

// listPackages leaves out the packages of which git tracks no Go file. Outside a checkout it returns all.
func listPackages(t *testing.T) []listedPackage {
	t.Helper()
	files, noCheckout := need.TrackedFiles(repoRoot(t))
	tracked := map[string]bool{}
	for _, file := range files {
		if path.Ext(file) == ".go" {
			tracked[path.Join(modulePath, path.Dir(file))] = true
		}
	}
	cmd := exec.Command("go", "list", "-e", "-json=ImportPath,Name,Imports", "./...")
	cmd.Dir = repoRoot(t)
	out, err := cmd.Output()
	if err != nil {
		var exit *exec.ExitError
		if errors.As(err, &exit) {
			t.Fatalf("go list: %v\n%s", err, exit.Stderr)
		}
		t.Fatal(err)
	}
	var packages []listedPackage
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var p listedPackage
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return packages
		} else if err != nil {
			t.Fatal(err)
		}
		if noCheckout != nil || tracked[p.ImportPath] {
			packages = append(packages, p)
		}
	}
}

// repoRoot is where go.mod is: tests run in their package's directory.
func repoRoot(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(root, "go.mod")); err != nil {
		t.Fatal(err)
	}
	return root
}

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

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/checkout"
	"github.com/opencurve/curve-nbd/internal/need"
)

const (
	modulePath = "github.com/opencurve/curve-nbd"
	internal   = "cmd/curve-nbd/internal/"
)

// anyMayImport are the small packages at the bottom. internal/attach is a part of the contract between front ends and backends.
var anyMayImport = []string{
	"backend/await", "backend/textfile", "backend/internal/rare", "backend/problem", "backend/storekey",
	"internal/text/plain", "internal/accept", "internal/attach", "internal/copier", "internal/curvefit", "internal/gpt", "internal/localuser", "internal/moves", "internal/onset", "internal/pairing", "internal/planted", "internal/progress", "internal/strictjson", "internal/successor", "internal/timing", "internal/waits",
}

// mayImport says which of our packages each of our packages may import: always
// further down, and an implementation of a backend never from above. A pattern
// ending in /... stands for a package and all below it. A new package needs a
// row here, so that its place is a decision.
var mayImport = map[string][]string{
	"backend":                     {},
	"backend/testkit/...":         {"backend", "backend/socket", "internal/poll"},
	"backend/beat":                {},
	"backend/internal/filesys":    {"backend/disk", "backend/internal/aio", "internal/hugepage"},
	"backend/internal/looptest":   {"internal/need", "internal/tier"},
	"backend/internal/machine":    {"backend"},
	"backend/internal/aio":        {},
	"backend/disk":                {"backend", "backend/internal/aio"},
	"backend/testkit/crashfs":     {"backend/disk"},
	"backend/identity":            {"backend", "backend/disk", "backend/socket", "backend/internal/each"},
	"backend/chunkstore":          {"backend", "backend/disk", "backend/internal/blocksum", "backend/internal/filesys", "backend/internal/latch", "backend/internal/places", "internal/hugepage"},
	"backend/embedded":            {"backend", "backend/disk", "backend/internal/filesys", "backend/mds", "backend/mds/store", "backend/chunkstore", "backend/memory", "backend/internal/each"},
	"backend/mds":                 {"backend", "backend/internal/attachwire", "backend/internal/latch", "backend/mds/...", "backend/pb", "backend/internal/version", "backend/socket", "backend/internal/each", "backend/internal/probe"},
	"backend/mds/backup":          {"backend", "backend/disk", "backend/mds/store", "backend/internal/filesys"},
	"backend/mds/cluster":         {"backend", "backend/internal/each", "backend/internal/latch", "backend/internal/machine", "backend/mds/schedule", "backend/mds/store", "backend/internal/lineage", "backend/internal/version", "backend/mds/internal/txn"},
	"backend/mds/schedule":        {"backend"},
	"backend/mds/keeper":          {"backend", "backend/mds/store", "backend/pb", "backend/mds/internal/txn", "backend/internal/filesys"},
	"backend/mds/store":           {"backend", "backend/internal/version", "backend/disk", "backend/internal/machine", "backend/internal/lineage"},
	"backend/mds/replicated":      {"backend", "backend/disk", "backend/mds/store", "backend/copyset/raftgroup", "backend/copyset/raftlog", "backend/copyset/raftnet", "backend/pb", "backend/socket", "backend/internal/latch", "backend/internal/leadership", "backend/internal/raftnode", "backend/internal/stall", "backend/internal/version", "backend/mds/internal/txn", "backend/internal/each", "backend/internal/filesys"},
	"backend/pb":                  {"backend", "backend/internal/bulk", "backend/socket", "backend/internal/each"},
	"backend/copyset":             {"backend", "backend/beat", "backend/disk", "backend/internal/filesys", "backend/chunkstore", "backend/copyset/...", "backend/internal/...", "internal/hugepage"},
	"backend/copyset/raftgroup":   {"backend", "backend/copyset/raftlog", "backend/copyset/raftnet"},
	"backend/copyset/raftlog":     {"backend", "backend/disk", "backend/internal/filesys", "backend/internal/latch", "backend/internal/places"},
	"backend/copyset/raftnet":     {"backend", "backend/internal/bulk", "backend/beat", "backend/socket"},
	"backend/chunkserver":         {"backend", "backend/beat", "backend/disk", "backend/internal/filesys", "backend/internal/places", "backend/chunkstore", "backend/copyset/...", "backend/internal/machine", "backend/internal/leadership", "backend/internal/raftnode", "backend/internal/stall", "backend/mds/keeper", "backend/pb", "backend/socket", "backend/internal/version", "backend/internal/each", "backend/internal/probe", "backend/internal/aio", "internal/hugepage"},
	"backend/remote":              {"backend", "backend/internal/attachwire", "backend/pb", "backend/internal/version", "backend/internal/each"},
	"backend/memory":              {"backend"},
	"backend/socket":              {},
	"backend/records":             {"backend"},
	"backend/textfile":            {"backend"},
	"backend/storekey":            {"backend", "backend/disk"},
	"backend/await":               {},
	"backend/problem":             {},
	"backend/internal/each":       {},
	"backend/mds/internal/txn":    {"backend/mds/store"},
	"nbd/access":                  {"backend", "backend/records"},
	"backend/process":             {"backend/internal/version"},
	"backend/topology":            {"backend", "backend/internal/machine", "backend/internal/version", "backend/pb", "backend/remote"},
	"backend/playground":          {"backend", "backend/identity", "backend/process", "backend/remote", "backend/topology", "backend/internal/each"},
	"volume":                      {"backend", "volume/internal/route"},
	"volume/internal/route":       {"backend"},
	"gateway":                     {"backend", "volume", "gateway/internal/...", "internal/hugepage"},
	"gateway/control":             {"backend", "backend/pb", "gateway", "gateway/api", "gateway/backup/...", "gateway/control/controlpb", "gateway/schedule", "gateway/task", "gateway/volumetask", "backend/socket", "gateway/internal/..."},
	"gateway/control/controlpb":   {"backend/pb"},
	"gateway/api":                 {"backend", "backend/pb", "gateway/control/controlpb"},
	"gateway/backup":              {"backend", "gateway", "gateway/api", "gateway/backup/...", "gateway/schedule", "gateway/task", "gateway/volumetask", "volume", "gateway/internal/..."},
	"gateway/backup/objects":      {"backend", "gateway/backup/internal/awsconfig", "gateway/backup/internal/silence", "internal/progress"},
	"gateway/backup/repository":   {"backend", "gateway/backup/objects"},
	"gateway/schedule":            {"backend", "backend/records", "gateway/internal/..."},
	"gateway/task":                {"backend", "backend/records", "gateway/internal/..."},
	"gateway/volumetask":          {"backend", "gateway", "gateway/task", "volume"},
	"gateway/stream":              {"backend", "backend/socket"},
	"gateway/stream/streamtest":   {},
	"nbd":                         {"backend", "backend/process", "backend/socket", "volume", "gateway", "gateway/stream", "nbd/..."},
	"nbd/kernel":                  {"backend"},
	"nbd/device":                  {"backend", "backend/records", "gateway", "nbd", "nbd/kernel"},
	"nbd/nbdtest":                 {"internal/need"},
	"nbd/...":                     {"backend", "nbd/..."},
	"iscsi":                       {},
	"iscsi/scsi":                  {"backend", "volume", "gateway"},
	"iscsi/registry":              {"backend", "iscsi", "nvme", "backend/records"},
	"iscsi/target":                {"backend", "volume", "gateway", "gateway/multipath", "internal/forward", "internal/paths", "gateway/stream", "iscsi", "iscsi/registry", "iscsi/scsi", "backend/records"},
	"cmd/curve-nbd/e2e":           {},
	"cmd/curve-nbd/kerneltest":    {},
	"scripts/bench":               {"backend", "gateway/control/...", "internal/connect/endpoint", "backend/identity", "backend/playground", "nbd/client", "nvme/nvmetest", "scripts/iscsitarget", "vhost/vhosttest", "backend/topology"},
	"scripts/iscsi-conformance":   {"scripts/iscsitarget", "scripts/testcu"},
	"scripts/charttest":           {},
	"scripts/cinder/e2e":          {},
	"scripts/iscsitarget":         {},
	"scripts/testcu":              {},
	"cmd/curve-nbd":               {"nvme", "backend/...", "volume", "gateway/...", "iscsi/...", "nbd/...", "internal/...", internal + "..."},
	"backend/internal/latch":      {},
	"backend/internal/stall":      {},
	"backend/internal/rare":       {},
	"backend/internal/simcluster": {},
	"backend/internal/simnet":     {},
	"backend/internal/virtual":    {"backend/internal/simnet", "backend/testkit/faults"},
	"backend/internal/raftnode":   {"backend", "backend/internal/latch", "backend/internal/leadership", "backend/copyset/raftgroup", "backend/copyset/raftlog", "backend/copyset/raftnet"},

	"gateway/internal/...": {"backend"},

	"internal/attach":             {"backend", "backend/process", "backend/records"},
	"internal/hugepage":           {},
	"internal/localuser":          {},
	"internal/successor":          {"backend", "backend/records"},
	"internal/gpt":                {},
	"internal/accept":             {},
	"internal/waits":              {},
	"internal/moves":              {"backend"},
	"internal/copier":             {"backend"},
	"internal/curvefit":           {"backend"},
	"internal/pairing":            {"backend"},
	"internal/progress":           {},
	"internal/export/mirror":      {"backend", "backend/pb", "backend/records", "gateway", "gateway/api", "nbd", "nbd/client", "internal/export/lazyimport", "internal/text/plain"},
	"internal/planted":            {},
	"internal/strictjson":         {},
	"internal/onset":              {},
	"internal/poll":               {},
	"internal/timing":             {},
	"internal/need":               {},
	"internal/tier":               {},
	"internal/guarantees":         {},
	"backend/internal/attachwire": {"backend", "backend/internal/each", "backend/pb"},

	"vhost":                       {"backend", "backend/socket", "volume", "gateway", "gateway/stream", "vhost/internal/..."},
	"vhost/internal/guest":        {"volume", "vhost/internal/wire"},
	"vhost/internal/wire":         {},
	"vhost/vhosttest":             {"vhost/internal/wire"},
	"internal/export/vhosttable":  {"backend", "backend/records", "gateway", "gateway/control/...", "vhost", "internal/connect/endpoint"},
	"internal/operate/attachinfo": {"nvme", "backend", "gateway/control/...", "internal/text/plain", "internal/text/usage"},

	"gateway/vdisk":                   {"backend", "backend/curvebs", "backend/embedded", "backend/identity", "backend/remote", "gateway", "volume"},
	"gateway/vdisk/examples/...":      {"backend", "gateway/vdisk"},
	"gateway/vdisk/internal/qemutest": {"gateway/vdisk"},
	"scripts/scalebench":              {"backend", "backend/identity", "backend/playground", "gateway/control/...", "nbd/client"},
	"scripts/viewbench":               {"backend", "gateway/control"},
	"scripts/vdiskbench":              {"backend", "backend/curvebs", "gateway/vdisk"},

	"cmd/curve-nbd/internal/surface": {},
	"internal/text/usage":            {},
	internal + "checkout":            {},
	"internal/operate/admin":         {"backend/...", "gateway/...", "nbd/...", "internal/connect/certs", "internal/host/curvetab", "internal/connect/endpoint", "internal/text/plain", "internal/connect/store", "internal/text/usage", "internal/connect/roster", "internal/export/lazyimport", "internal/observe/health", "internal/host/boot", "internal/host/stack", "internal/host/shutdown"},
	"internal/connect/endpoint":      {"backend", "backend/identity", "backend/socket", "gateway/control", "internal/text/usage"},
	"internal/connect/certs":         {"backend", "backend/identity", "internal/text/usage"},
	"internal/connect/store":         {"backend/...", "gateway", "internal/connect/certs", "internal/connect/endpoint"},
	"internal/daemon":                {"nvme", "nvme/target", "internal/paths", "backend/...", "gateway/...", "iscsi/...", "nbd/...", "internal/operate/admin", "internal/connect/certs", "internal/host/systemd", "internal/export/handover", "internal/observe/clusterwatch", "internal/connect/endpoint", "internal/connect/store", "internal/text/usage", "internal/host/mounts", "internal/connect/roster", "internal/observe/events", "internal/operate/monitor", "internal/observe/rates", "internal/operate/web", "internal/export/lazyimport", "internal/observe/health", "internal/host/site", "internal/host/boot", "internal/host/clock", "internal/connect/gatewayname", "internal/export/vhosttable", "internal/export/mirror", "vhost", "internal/host/stack", "internal/host/shutdown"},
	"internal/observe/clusterwatch":  {"backend/...", "internal/host/clock", "internal/connect/endpoint", "internal/observe/events", "internal/observe/health", "internal/connect/roster", "internal/host/site"},
	"internal/host/systemd":          {},
	"internal/export/handover":       {"backend", "backend/embedded", "nbd", "nbd/device", "nbd/kernel", "vhost"},
	"internal/daemon/background":     {"backend/process", "gateway/control", "internal/operate/admin", "internal/export/handover", "internal/host/systemd"},
	"internal/text/plain":            {"backend"},
	internal + "render":              {"internal/text/plain", "internal/text/usage"},
	internal + "cmdline":             {"internal/text/configfile", "internal/host/curvetab", "internal/text/plain", "internal/text/usage"},
	"internal/text/configfile":       {"internal/text/usage"},
	internal + "bench":               {"backend", "backend/embedded", "backend/memory", "gateway", "volume", "internal/text/plain"},
	"internal/host/curvetab":         {"backend", "gateway/api", "gateway/control/controlpb", "nbd/device", "nbd/kernel", "internal/text/plain", "internal/text/usage"},

	"backend/internal/probe":       {"backend", "backend/pb"},
	internal + "top":               {"backend", "backend/topology", "internal/operate/admin", "internal/operate/monitor", "internal/text/plain", internal + "render"},
	"internal/operate/support":     {"backend", "backend/identity", "backend/pb", "backend/topology", "internal/text/configfile", "internal/connect/endpoint", "internal/operate/admin", "internal/text/plain"},
	"internal/host/mounts":         {"internal/text/usage"},
	"internal/connect/roster":      {"backend", "backend/identity", "backend/pb", "internal/connect/endpoint", "internal/host/site"},
	"internal/host/boot":           {"backend", "gateway/control", "internal/host/curvetab", "internal/text/plain"},
	"internal/host/stack":          {},
	"internal/host/shutdown":       {"nbd/kernel", "internal/host/stack"},
	"internal/host/clock":          {"backend", "backend/topology"},
	"internal/connect/gatewayname": {"backend", "backend/disk", "backend/mds/store", "internal/connect/roster"},
	"internal/host/site":           {"backend", "internal/host/mounts"},
	"internal/observe/health":      {"backend", "backend/identity", "backend/pb", "backend/records", "backend/topology", "internal/connect/endpoint", "internal/observe/events", "internal/connect/roster", "internal/host/site"},
	"internal/operate/doctor":      {"backend/...", "internal/connect/endpoint", "internal/host/mounts", "internal/text/plain", "internal/connect/roster"},
	"internal/operate/member":      {"backend/...", "gateway/control/...", "internal/operate/admin", "internal/connect/certs", "internal/text/configfile", "internal/operate/doctor", "internal/connect/endpoint", "internal/observe/health", "internal/host/mounts", "internal/text/plain", "internal/text/usage"},

	"internal/export/lazyimport": {"backend", "backend/mds/store", "backend/records", "gateway", "gateway/task", "gateway/volumetask", "nbd/client", "volume"},

	"internal/operate/csidriver":       {"backend", "backend/pb", "backend/socket", "backend/topology", "gateway/control/...", "gateway/api", "gateway/task", "nbd/device", "internal/operate/admin", "internal/operate/csidriver/media", "internal/text/plain"},
	"internal/operate/csidriver/media": {"backend"},

	"internal/observe/events":  {"backend", "backend/pb", "backend/records", "backend/socket", "internal/text/plain"},
	"internal/observe/rates":   {"backend", "backend/identity", "backend/pb", "gateway", "internal/connect/endpoint"},
	"internal/operate/monitor": {"backend/...", "gateway/...", "internal/operate/admin", "internal/observe/events", "internal/observe/rates", "internal/connect/roster", "internal/connect/store", "internal/connect/endpoint", "internal/observe/health", "internal/host/site"},
	"internal/operate/web":     {"backend", "backend/identity", "internal/connect/endpoint"},

	"backend/internal/leadership":      {"backend"},
	"backend/copyset/internal/brake":   {},
	"backend/copyset/internal/journal": {"backend", "backend/copyset/internal/state"},
	"backend/copyset/internal/state":   {"backend"},

	"gateway/multipath": {"backend", "gateway", "internal/paths"},
	"internal/forward":  {"backend/socket"},
	"internal/paths":    {"backend", "backend/records", "gateway", "volume", "internal/forward"},
	"nvme":              {"nvme/internal/dhchap"},
	"nvme/internal/...": {},
	"nvme/nvmetest":     {"nvme/internal/wire"},
	"nvme/target":       {"backend", "volume", "gateway", "gateway/multipath", "internal/forward", "internal/paths", "gateway/stream", "iscsi/registry", "nvme", "nvme/internal/..."},

	"backend/internal/blocksum": {},
	"backend/internal/bulk":     {"backend/internal/blocksum"},
	"backend/internal/places":   {"backend", "backend/internal/blocksum", "backend/internal/bulk", "backend/beat", "backend/disk", "backend/internal/filesys", "backend/internal/latch"},
	"backend/internal/lineage":  {},
	"backend/internal/version":  {"backend"},

	"backend/internal/brpc":      {"backend/socket"},
	"backend/internal/curvepb":   {"backend/internal/brpc"},
	"backend/internal/curvesnap": {"backend"},
	"backend/curvebs":            {"backend", "backend/internal/curvesnap", "backend/internal/brpc", "backend/internal/curvepb", "backend/internal/each", "backend/records"},
	"backend/testkit/curvetest":  {"backend/internal/brpc", "backend/internal/curvepb", "backend/internal/curvesnap", "backend/internal/virtual"},

	"gateway/backup/internal/awsconfig": {},
	"gateway/backup/internal/silence":   {},
}

// testsOnly are the packages that only tests may import.
var testsOnly = []string{"internal/need", "internal/poll", "internal/tier", "backend/internal/looptest", "backend/internal/simnet", "backend/internal/virtual", "backend/testkit/...", "gateway/stream/streamtest", "gateway/vdisk/internal/qemutest", "nbd/nbdtest", internal + "checkout"}

// mayUse says which of our packages may import a foreign module, for those that
// belong to one part of the system.
var mayUse = map[string][]string{
	"github.com/urfave/cli/":       {"cmd/curve-nbd", internal + "cmdline"},
	"github.com/jedib0t/go-pretty": {"cmd/curve-nbd", internal + "render", internal + "top"},
	"google.golang.org/grpc":       {"gateway/control/...", "backend/pb", "backend/chunkserver", "backend/mds", "backend/mds/replicated", "backend/remote", "cmd/...", "internal/daemon", "internal/connect/...", "internal/observe/...", "internal/operate/..."},
	"github.com/hashicorp/raft":    {"backend/copyset/...", "backend/internal/raftnode", "backend/mds/replicated"},
	"github.com/minio/":            {"gateway/backup/objects", "gateway/backup/internal/awsconfig"},
	"go.etcd.io/bbolt":             {"backend/mds/store"},
	"github.com/mdlayher/":         {"nbd/kernel"},
	"github.com/gostor/gotgt":      {"scripts/bench", "gateway/vdisk/examples/gotgt"},
	"github.com/sirupsen/logrus":   {"scripts/bench"},
}

// vagueNames say nothing about what is inside.
var vagueNames = []string{"util", "utils", "common", "helper", "helpers", "types", "pkg", "misc", "lib"}

// topLevel is all that may be committed at the top of the tree, besides dot-files.
var topLevel = []string{
	"go.mod", "go.sum", "backend", "cmd", "docs", "gateway", "internal", "iscsi", "nbd", "nvme", "scripts", "vhost", "volume",
	"CHANGELOG.md", "CONTRIBUTING.md", "DESIGN.md", "LICENSE", "Makefile", "README.md",
}

// listedPackage is what `go list -json` says of a package; Imports are those of
// the production code.
type listedPackage struct {
	ImportPath string
	Name       string
	Imports    []string
}

func TestLayoutImportsPointDown(t *testing.T) {
	packages := listPackages(t)
	if len(packages) < len(mayImport)/2 {
		t.Fatalf("go list found %d packages, there must be more", len(packages))
	}
	for _, violation := range checkImports(packages) {
		t.Error(violation)
	}
}

func TestLayoutTopLevelHoldsOnlyWhatIsPrescribed(t *testing.T) {
	for _, file := range projectFiles(t) {
		if top, _, _ := strings.Cut(file, "/"); !topLevelAllows(top) {
			t.Errorf("%s does not belong at the top level: it holds %s and dot-files", top, strings.Join(topLevel, ", "))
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
	files, err := checkout.TrackedFiles(repoRoot(t))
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
		{"the contract imports what implements it", planted("backend", "backend/mds"), "backend must not import backend/mds"},
		{"volume imports a backend", planted("volume", "backend/embedded"), "volume must not import backend/embedded"},
		{"volume imports what is above", planted("volume", "gateway"), "volume must not import gateway"},
		{"gateway imports a front end", planted("gateway", "nbd"), "gateway must not import nbd"},
		{"nbd imports a backend", planted("nbd", "backend/chunkstore"), "nbd must not import backend/chunkstore"},
		{"nbd imports the control protocol", planted("nbd", "gateway/control"), "nbd must not import gateway/control"},
		{"a test package in production", planted("cmd/curve-nbd", "backend/testkit"), "only tests may import backend/testkit"},
		{"a test double in production", planted("cmd/curve-nbd", "backend/testkit/crashfs"), "only tests may import backend/testkit/crashfs"},
		{"testing in production", foreign("volume", "testing"), "volume must not import testing"},
		{"cli outside cmd", foreign("gateway", "github.com/urfave/cli/v2"), "gateway must not import github.com/urfave/cli/v2"},
		{"cli in the daemons", foreign("internal/daemon", "github.com/urfave/cli/v2"), "daemon must not import github.com/urfave/cli/v2"},
		{"tables in the operations", planted("internal/operate/admin", internal+"render"), "admin must not import " + internal + "render"},
		{"cli in the operations", foreign("internal/operate/admin", "github.com/urfave/cli/v2"), "admin must not import github.com/urfave/cli/v2"},
		{"gRPC on the IO path", foreign("volume", "google.golang.org/grpc/codes"), "volume must not import google.golang.org/grpc/codes"},
		{"a package without a row", planted("gateway/proxy"), "gateway/proxy has no row"},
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
		allowed, ok := rowOf(from)
		if !ok {
			found = append(found, from+" has no row in mayImport")
			continue
		}
		for _, imported := range p.Imports {
			if violation := checkImport(from, imported, allowed); violation != "" {
				found = append(found, violation)
			}
		}
	}
	return found
}

func checkImport(from, imported string, allowed []string) string {
	forbidden := fmt.Sprintf("%s must not import %s", from, imported)
	to, ours := strings.CutPrefix(imported, modulePath+"/")
	switch {
	case ours && matchesAny(to, testsOnly) && !matchesAny(from, testsOnly):
		return "only tests may import " + to + ": " + from + " does"
	case ours && !slices.Contains(anyMayImport, to) && !matchesAny(to, allowed):
		return fmt.Sprintf("%s must not import %s: it may import %s", from, to, strings.Join(allowed, ", "))
	case imported == "testing" && !matchesAny(from, testsOnly):
		return forbidden + " in production code"
	}
	for module, users := range mayUse {
		if strings.HasPrefix(imported, module) && !matchesAny(from, users) {
			return forbidden + ": only " + strings.Join(users, ", ") + " may"
		}
	}
	return ""
}

// rowOf finds a package's row: its own, or the closest pattern above it.
func rowOf(pkg string) ([]string, bool) {
	if row, ok := mayImport[pkg]; ok {
		return row, true
	}
	for dir := pkg; dir != "."; dir = path.Dir(dir) {
		if row, ok := mayImport[dir+"/..."]; ok {
			return row, true
		}
	}
	return nil, false
}

func matchesAny(pkg string, patterns []string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		prefix, tree := strings.CutSuffix(pattern, "/...")
		return pkg == prefix || tree && strings.HasPrefix(pkg, prefix+"/")
	})
}

func topLevelAllows(name string) bool {
	return strings.HasPrefix(name, ".") || slices.Contains(topLevel, name)
}

// listPackages leaves out the packages of which git tracks no Go file. Outside a checkout it returns all.
func listPackages(t *testing.T) []listedPackage {
	t.Helper()
	files, noCheckout := checkout.TrackedFiles(repoRoot(t))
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

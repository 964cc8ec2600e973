package main

import (
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

// testModules are linked by this test's own program, besides all that curve-nbd links.
var testModules = []string{"golang.org/x/tools", "golang.org/x/mod", "go.uber.org/goleak"}

func TestNoticesHaveTheLicenseOfEveryLinkedModule(t *testing.T) {
	notices, err := exec.Command(filepath.Join(repoRoot(t), "scripts/notices.sh")).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %.500s", err, notices[max(0, len(notices)-500):])
	}
	wanted := []string{"Go's standard library: LICENSE", "uPlot: LICENSE", "github.com/hashicorp/raft@", "Mozilla Public License"}
	if build, ok := debug.ReadBuildInfo(); ok {
		for _, module := range build.Deps {
			if !slices.Contains(testModules, module.Path) {
				wanted = append(wanted, "== "+module.Path+"@"+module.Version+": ")
			}
		}
	}
	for _, text := range wanted {
		if !strings.Contains(string(notices), text) {
			t.Errorf("the notices lack %q", text)
		}
	}
}

package main

import (
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
)

// This test's own program links all that curve-nbd does, and besides only the modules with which other tests read the source.
func TestNoticesHaveTheLicenseOfEveryLinkedModule(t *testing.T) {
	notices, err := exec.Command(filepath.Join(repoRoot(t), "scripts/notices.sh")).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %.500s", err, notices[max(0, len(notices)-500):])
	}
	wanted := []string{"Go's standard library: LICENSE", "uPlot: LICENSE", "github.com/hashicorp/raft@", "Mozilla Public License"}
	if build, ok := debug.ReadBuildInfo(); ok {
		for _, module := range build.Deps {
			if module.Path != "golang.org/x/tools" && module.Path != "golang.org/x/mod" {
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

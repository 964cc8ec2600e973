package need

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestMissingToolIsInTheSummaryOrFailsTheRun(t *testing.T) {
	if os.Getenv("NEED_TEST_CHILD") != "" {
		Tools(t, "sh", "no-such-tool")
		return
	}
	for required, want := range map[string][]string{
		"":  {"1  no-such-tool is not installed: " + t.Name(), "1 left out", "run: PASSED"},
		"1": {"no-such-tool is not installed", "0 left out", "run: FAILED"},
	} {
		run := exec.Command("sh", "-c", `"$0" -test.v -test.run="$1" >"$2"; ../../scripts/summary.sh run $? 0 "$2"`,
			os.Args[0], t.Name(), filepath.Join(t.TempDir(), "log"))
		run.Env = append(os.Environ(), "NEED_TEST_CHILD=1", "CURVE_REQUIRE_TOOLS="+required)
		out, _ := run.CombinedOutput()
		for _, part := range want {
			if !strings.Contains(string(out), part) {
				t.Errorf("with CURVE_REQUIRE_TOOLS=%s, the summary lacks %q:\n%s", required, part, out)
			}
		}
	}
}

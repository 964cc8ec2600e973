package kerneltest

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend/testkit"
)

// rigBroken is the exit code of the script when there could be no guest.
const rigBroken = 125

// long is set for the long form, of `make test-kernel`.
var long = os.Getenv("CURVE_KERNEL_LONG") == "1"

func inForm[T any](short, whole T) T {
	if long {
		return whole
	}
	return short
}

// part is one of the tests within a guest.
type part struct {
	name string
	test func(*testing.T)
}

// shortParts are the tests of the guest that `make test` boots.
var shortParts = []string{"^life_of_an_ext4$", "^gateway_killed$"}

// TestKernel boots a guest for itself, and is the tests within it.
func TestKernel(t *testing.T) {
	if os.Getenv("CURVE_IN_KERNEL") == "" {
		t.Parallel()
		if testing.Short() {
			inGuest(t, shortParts...)
		} else {
			inGuest(t)
		}
		return
	}
	loadModule(t)
	must(t, "modprobe", "-a", "iscsi_tcp", "sd_mod")
	for _, p := range slices.Concat(deviceTests(), initiatorTests(), csiTests()) {
		t.Run(p.name, p.test)
	}
}

// deviceTests are those of volumes as /dev/nbdN.
func deviceTests() []part {
	parts := []part{
		{"life of an ext4", testExt4},
		{"xfs", testXFS},
		{"clear refusals", testRefusals},
		{"defects", testDefects},
		{"blktests", testBlktests},
		{"map starts a gateway", testMapStartsAGateway},
		{"table of what boots", testBootTable},
		{"Curve's scripts on CurveBS", testCurvesScripts},
		{"read-only", testReadOnly},
		{"disk images", testDiskImages},
		{"snapshot of a frozen file system", testFreeze},
		{"slow volume", testSlowVolume},
		{"gateway killed", testGatewayKilled},
		{"gateway restarted", testGatewayRestarted},
		{"gateway replaced", testGatewayReplaced},
		{"several connections", testSeveralConnections},
		{"force under load", testForceUnderLoad},
		{"gateway that never comes back", testNoGateway},
		{"gateway killed during unmap", testKilledWhileUnmapping},
		{"attached by ioctl", testIoctl},
		{"cycles leak nothing", testCycles},
	}
	if long { // a cluster is slow on one processor
		parts = append(parts, part{"life of an ext4 on a cluster, D6", testExt4OnCluster}, part{"leader chunkserver killed", testLeaderKilled}, part{"MDS down", testNoMDS})
	}
	if _, err := net.InterfaceByName(guestLink); err == nil {
		parts = append(parts, part{"snapshots of a database", testDatabaseSnapshots})
	}
	return parts
}

// inGuest runs the tests in a guest, with flags of the script, and skips the test where there can be
// none, unless CURVE_REQUIRE_TOOLS is set. It returns what the guest has printed.
func inGuest(t *testing.T, flags ...string) string {
	t.Helper()
	if err := testkit.DependOnSources("../../.."); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("scripts/e2e-kernel.sh", append([]string{"-t", "2100"}, flags...)...)
	cmd.Dir = "../../.."
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ExitCode() == rigBroken && os.Getenv("CURVE_REQUIRE_TOOLS") == "" {
		t.Skipf("NOT RUN: no test with a real kernel, as no guest can be booted here:\n%s", out)
	}
	for _, line := range strings.Split(strings.TrimSpace(string(out)), "\n") {
		if err != nil || strings.Contains(line, "--- ") || strings.Contains(line, "slowest") || strings.Contains(line, "checked") {
			t.Log(line)
		}
	}
	if err != nil {
		t.Fatalf("in the guest: %v %s", err, regexp.MustCompile(`FAIL: \S+`).FindAll(out, -1))
	}
	return string(out)
}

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

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// rigBroken is the exit code of the script when there could be no guest.
const rigBroken = 125

// long is set for the long form, of `make test-kernel`.
var long = tier.LongKernel()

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

// guestTests are the tests within the guest of TestKernel.
func guestTests() []part {
	if testing.Short() {
		return []part{{"life of an ext4", testExt4}, {"gateway killed", testGatewayKilled}}
	}
	return slices.Concat(deviceTests(), initiatorTests(), csiTests())
}

var _ = tier.Add(TestKernel, tier.Quick)

// TestKernel boots a guest for itself, and is the tests within it.
func TestKernel(t *testing.T) {
	if os.Getenv("CURVE_IN_KERNEL") == "" {
		t.Parallel()
		if testing.Short() {
			inGuest(t, "-q", sure(os.Executable())(t))
		} else {
			inGuest(t)
		}
		return
	}
	loadModule(t)
	must(t, "modprobe", "-a", "iscsi_tcp", "sd_mod")
	for _, p := range guestTests() {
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
		{"several users and hosts on CurveBS", testCurveUsers},
		{"frozen backup on CurveBS", testFrozenBackupOnCurveBS},
		{"README", testReadme},
		{"what an earlier user left", testEarlierUser},
		{"a guest's disk is opaque", testGuestDisk},
		{"a guest waits for space", testGuestOnFullDisk},
		{"disks of Proxmox", testProxmox},
		{"boot lines of other volumes", testBootLines},
		{"maps at once", testMapsAtOnce},
		{"memory pressure", testMemoryPressure},
		{"killed at random", testKilledAtRandom},
		{"read-only", testReadOnly},
		{"dm-crypt below a data directory", testEncryptedDataDisk},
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

// inGuest runs the tests in a guest, with flags of the script. It returns what the guest has printed.
func inGuest(t *testing.T, flags ...string) string {
	t.Helper()
	if err := testkit.DependOnSources("../../.."); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("scripts/e2e-kernel.sh", append([]string{"-t", "2100"}, flags...)...)
	cmd.Dir = "../../.."
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ExitCode() == rigBroken {
		need.Missing(t, "no guest can be booted here: %s", out)
	}
	for _, line := range strings.Split(strings.TrimSpace(string(out)), "\n") {
		if err != nil || strings.Contains(line, "--- ") || strings.Contains(line, "slowest") || strings.Contains(line, "checked") {
			t.Log(line)
		}
	}
	if err != nil {
		t.Fatalf("in the guest: %v %s", err, regexp.MustCompile(`FAIL: \S+`).FindAll(out, -1))
	}
	if strings.Contains(string(out), "no tests to run") {
		t.Fatalf("the guest has no test for %q", flags)
	}
	return string(out)
}

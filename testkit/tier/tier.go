// Package tier lets a test declare which make targets run it.
//
// `make test-all` runs every test. `make test` runs every unit test that does not call SkipQuick. All other choices are
// declared beside the test, where the compiler checks the name:
//
//	var _ = tier.Add(TestLifeOfAVolume, tier.Quick, tier.Faults)
//
// The flag -short chooses the quick tier, and the variable CURVE_TIER a long one. The flag -run overrides the tier's
// choice of tests, but not their form.
//
// `make test` also sets the build tag quick. A file with the constraint !quick is then not compiled, which saves the time
// for most process tests and for large dependencies. Such a file must add no test to Quick.
package tier

import (
	"flag"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// Tier is a suite of tests that a make target runs.
type Tier string

const (
	// Quick is `make test`.
	Quick Tier = "quick"
	// Faults is `make test-faults`.
	Faults Tier = "faults"

	// The parts of `make test-kernel`.
	Systemd  Tier = "systemd"
	Machines Tier = "machines"
	QEMU     Tier = "qemu"
	Failover Tier = "failover"
	// devices is the part that runs within one guest, so no test can be added to it.
	devices Tier = "devices"
)

var (
	kernelParts = []Tier{devices, Systemd, Machines, QEMU, Failover}
	// long is the long tier that is running, if any.
	long = Tier(os.Getenv("CURVE_TIER"))
	// added has the names of each tier's tests. It changes only while packages are initialized.
	added = map[Tier][]string{}
)

func init() {
	if long == "" {
		return
	}
	if !LongFaults() && !LongKernel() {
		panic(fmt.Sprintf("CURVE_TIER=%s: want %s or one of %s", long, Faults, kernelParts))
	}
	choose(long)
}

// choose sets -run to the tests of a tier. A command line that is parsed later overrides it.
func choose(tier Tier) {
	testing.Init()
	if err := flag.Set("test.run", "^("+strings.Join(added[tier], "|")+")$"); err != nil {
		panic(err)
	}
}

// Add puts a test into tiers. It has a result so that it can stand in a declaration.
func Add(test func(*testing.T), tiers ...Tier) struct{} {
	name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
	name = name[strings.LastIndex(name, ".")+1:]
	if !strings.HasPrefix(name, "Test") {
		panic("tier.Add: go test does not run " + name)
	}
	for _, tier := range tiers {
		added[tier] = append(added[tier], name)
		if tier == long {
			choose(tier)
		}
	}
	return struct{}{}
}

// QuickOnlyIfAdded is for the TestMain of a package whose tests start the program. The quick tier then runs only the
// tests that were added to it.
func QuickOnlyIfAdded() {
	flag.Parse()
	if testing.Short() && flag.Lookup("test.run").Value.String() == "" {
		choose(Quick)
	}
}

// SkipQuick leaves a unit test, or a subtest, to `make test-all`.
func SkipQuick(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
}

// Size chooses between what the quick tier can afford and what all others use, such as a number of seeds.
func Size[T any](quick, full T) T {
	if testing.Short() {
		return quick
	}
	return full
}

// LongFaults reports whether `make test-faults` is running.
func LongFaults() bool { return long == Faults }

// LongKernel reports whether a part of `make test-kernel` is running.
func LongKernel() bool { return slices.Contains(kernelParts, long) }

// Only skips a test unless the given long tier is running. It fails a test that was not added to that tier, because no
// target would run it.
func Only(t testing.TB, tier Tier) {
	t.Helper()
	switch name, _, _ := strings.Cut(t.Name(), "/"); {
	case !slices.Contains(added[tier], name):
		t.Fatalf("no target runs this test: put it into the tier %s with tier.Add", tier)
	case tier == long:
	case tier == Faults:
		t.Skip("runs in make test-faults")
	default:
		t.Skip("runs in make test-kernel")
	}
}

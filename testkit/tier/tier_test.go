package tier

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// inChild is set in the processes that run the samples.
var inChild = os.Getenv("TIER_TEST_CHILD") != ""

func TestMain(m *testing.M) {
	if inChild {
		QuickOnlyIfAdded()
	}
	m.Run()
}

var _ = Add(TestSample, Quick, Faults)

func TestSample(*testing.T) {}

var _ = Add(TestSampleLong, Faults)

func TestSampleLong(t *testing.T) {
	if inChild {
		Only(t, Faults)
	}
}

func TestSampleForgotten(t *testing.T) {
	if inChild {
		Only(t, QEMU)
	}
}

func TestTiersChooseTheirTests(t *testing.T) {
	for _, c := range []struct{ tier, flags, want string }{
		{"", "", "[PASS: TestSample SKIP: TestSampleLong FAIL: TestSampleForgotten]"},
		{"", "-test.short", "[PASS: TestSample]"},
		{"", "-test.short -test.run=Long", "[SKIP: TestSampleLong]"},
		{"faults", "", "[PASS: TestSample PASS: TestSampleLong]"},
		{"faults", "-test.run=Long", "[PASS: TestSampleLong]"},
		{"qemu", "", "[]"},
		{"fault", "", "[panic: CURVE_TIER]"},
	} {
		child := exec.Command(os.Args[0], strings.Fields("-test.v -test.skip=^TestTiers "+c.flags)...)
		child.Env = append(os.Environ(), "TIER_TEST_CHILD=1", "CURVE_TIER="+c.tier)
		out, _ := child.CombinedOutput()
		if got := fmt.Sprintf("%s", regexp.MustCompile(`(PASS|SKIP|FAIL|panic): \w+`).FindAll(out, -1)); got != c.want {
			t.Errorf("tier %q with %q: got %s, want %s:\n%s", c.tier, c.flags, got, c.want, out)
		}
	}
}

func TestTiersAreRunByATarget(t *testing.T) {
	for script, want := range map[string]string{
		"test-faults.sh": "CURVE_TIER=" + string(Faults),
		"test-kernel.sh": "${PARTS:-" + strings.Trim(fmt.Sprint(kernelParts), "[]") + "}",
	} {
		if text, err := os.ReadFile("../../scripts/" + script); !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %s (%v)", script, want, err)
		}
	}
}

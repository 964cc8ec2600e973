// Package nbdtest has what the tests of several packages need to meet other people's NBD
// programs.
package nbdtest

import (
	"testing"

	"github.com/opencurve/curve-nbd/internal/need"
)

// NeedTools skips a test whose programs, or files by their whole path, are not installed. With CURVE_REQUIRE_TOOLS it
// fails instead: a run that skipped the real clients must not look like one that passed.
func NeedTools(t testing.TB, names ...string) {
	t.Helper()
	need.Tools(t, names...)
}

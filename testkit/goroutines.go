package testkit

import (
	"sync"
	"testing"

	"go.uber.org/goleak"
)

// checkedTests holds the tests for which CheckGoroutines has registered its cleanup.
var checkedTests sync.Map

// CheckGoroutines fails the test if a goroutine that starts from now on outlives it.
//
// Only a test's first call counts, so a harness may call it for each server. A check for the second server would run
// before the first one is stopped, and report the goroutines that the first has started meanwhile.
func CheckGoroutines(t testing.TB) {
	if _, checked := checkedTests.LoadOrStore(t, true); checked {
		return
	}
	before := goleak.IgnoreCurrent()
	t.Cleanup(func() {
		checkedTests.Delete(t)
		goleak.VerifyNone(t, before)
	})
}

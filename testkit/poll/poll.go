// Package poll lets tests wait for a condition that nothing signals. It works in real and in virtual time.
package poll

import (
	"testing"
	"time"
)

// Wait asks for a condition Every so often, and gives up after Limit.
type Wait struct {
	Limit, Every time.Duration
	// Backoff is for conditions that are costly to ask for. Each pause grows by a tenth of the time waited, by Backoff at most.
	Backoff time.Duration
}

// Holds says whether the condition has come true in time.
func (w Wait) Holds(condition func() bool) bool {
	for began := time.Now(); !condition(); time.Sleep(w.Every + min(time.Since(began)/10, w.Backoff)) {
		if time.Since(began) > w.Limit {
			return false
		}
	}
	return true
}

// Until ends the test unless the condition comes true in time, and shows the details then. It returns how long it has waited.
func (w Wait) Until(t testing.TB, what string, condition func() bool, details ...func() string) time.Duration {
	t.Helper()
	began := time.Now()
	if !w.Holds(condition) {
		for _, describe := range details {
			what += "\n" + describe()
		}
		t.Fatalf("not within %v: %s", w.Limit, what)
	}
	return time.Since(began)
}

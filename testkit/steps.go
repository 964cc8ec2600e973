package testkit

import "testing"

// Steps returns how many steps a simulation takes: n, or a tenth of that with -short or the race
// detector, which makes it some fifteen times slower. `make test-all` runs such tests both ways.
func Steps(n int) int {
	if raceDetector || testing.Short() {
		return n / 10
	}
	return n
}

package lazyimport

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/internal/onset"
)

func TestAnOutageStaysListedUntilTheNextAttemptIsSlow(t *testing.T) {
	if expiry := onset.Expiry(problem.SourceAway); expiry <= maxPause+slowCall {
		t.Errorf("it expires after %v", expiry)
	}
}

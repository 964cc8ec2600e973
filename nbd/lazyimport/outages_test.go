package lazyimport

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
)

func TestAnOutageStaysListedUntilTheNextAttemptIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var outages onset.Board[string, string]
		outages.Fail(problem.SourceAway, "v", "refused")
		time.Sleep(maxPause + slowCall)
		if len(outages.All()) == 0 {
			t.Errorf("it is gone after %v", maxPause+slowCall)
		}
	})
}

package poll

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestAWaitEndsWithItsConditionOrItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, began := Wait{Limit: time.Minute, Every: time.Second}, time.Now()
		if took := w.Until(t, "3 s", func() bool { return time.Since(began) >= 3*time.Second }); took != 3*time.Second {
			t.Errorf("it took %v", took)
		}
		if w.Holds(func() bool { return time.Since(began) > 2*time.Minute }) {
			t.Error("it has outlasted its limit")
		}
	})
}

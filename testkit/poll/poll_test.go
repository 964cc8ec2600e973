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

func TestBackoffAsksLessOftenAndIsLateByATenthOrItsBound(t *testing.T) {
	for after, late := range map[time.Duration]time.Duration{time.Second: time.Second / 10, time.Minute: time.Second} {
		synctest.Test(t, func(t *testing.T) {
			w := Wait{Limit: time.Hour, Every: time.Millisecond, Backoff: time.Second}
			began, asked := time.Now(), 0
			took := w.Until(t, "the time has come", func() bool {
				asked++
				return time.Since(began) >= after
			})
			if took > after+late+w.Every || asked > 150 {
				t.Errorf("a wait for %v took %v and asked %d times", after, took, asked)
			}
		})
	}
}

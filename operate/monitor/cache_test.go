package monitor

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestFreshValueIsNotFromALoadThatBeganEarlier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stored atomic.Int32
		c := &cache[int32]{
			spawn: func(load func(context.Context)) { go load(t.Context()) },
			load: func(context.Context) (int32, error) {
				defer time.Sleep(time.Second)
				return stored.Load(), nil
			},
		}
		c.start(true)
		synctest.Wait()
		stored.Store(1) // The clock has not advanced since the load began.
		if got, err := c.answer(t.Context(), true); got != 1 || err != nil {
			t.Errorf("value %d, %v", got, err)
		}
	})
}

package kernel

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestResizeWaitsForAnIdleMomentOrAnAnswer(t *testing.T) {
	stat := func(writes, inFlight int) string {
		return fmt.Sprintf("7 0 56 1 %d 0 80 2 %d 3 3 0 0 0 0 1 0\n", writes, inFlight)
	}
	const step = 300 * time.Millisecond
	for name, c := range map[string]struct {
		first, then string
		took        time.Duration
		err         error
	}{
		"idle":       {stat(5, 0), stat(5, 0), 0, nil},
		"never idle": {stat(5, 8), stat(6, 8), step, nil},
		"stalled":    {stat(5, 8), stat(5, 9), flowWait, errStalled},
	} {
		s := tree(t, device(map[string]string{"sys/block/nbd0/stat": c.first}))
		synctest.Test(t, func(t *testing.T) {
			defer time.AfterFunc(step-activityPoll/2, func() { os.WriteFile(s.block(0, "stat"), []byte(c.then), 0) }).Stop()
			began := time.Now()
			if err := s.awaitIdle(0); err != c.err || time.Since(began) != c.took {
				t.Errorf("%s: %v after %v", name, err, time.Since(began))
			}
		})
	}
}

func TestConnectionReadsNothingOfTheQueue(t *testing.T) {
	s := tree(t, device(map[string]string{"sys/block/nbd0/queue/logical_block_size": "unreadable"}))
	if st, err := s.Connection(0); err != nil || !st.Connected || st.Backend != "me" {
		t.Errorf("%+v, %v", st, err)
	}
}

package vhost

import (
	"testing"
	"time"
)

func TestFloodedQueueYieldsOnlyBesideOthersAndKeepsHalfOfItsTime(t *testing.T) {
	const requests, each = 16000, 10 * time.Microsecond
	for _, tc := range []struct {
		name string
		// The neighbour is active for so many requests, and a yield lasts for away.
		neighbourFor int
		away         time.Duration
		least, most  int
	}{
		{"alone", 0, time.Microsecond, 0, 0},
		{"beside a guest", requests, time.Microsecond, requests, requests},
		{"beside a guest that becomes idle", 1, 0, 1000, 1000 + batchRequests},
		{"beside a guest and a busy thread", requests, 4 * time.Millisecond, 40, 51},
	} {
		var all activity
		var flooded, other yielder
		own, neighbour, now, yields := &presence{&all}, &presence{&all}, time.Unix(1, 0), 0
		for i := range requests {
			if i < tc.neighbourFor {
				other.beginBatch(neighbour, now)
			}
			if i%batchRequests == 0 {
				flooded.beginBatch(own, now)
			}
			now = now.Add(each)
			flooded.offer(func() time.Time { return now }, func() { now, yields = now.Add(tc.away), yields+1 })
		}
		if yields < tc.least || yields > tc.most {
			t.Errorf("%s: %d yields, want %d to %d", tc.name, yields, tc.least, tc.most)
		}
	}
}

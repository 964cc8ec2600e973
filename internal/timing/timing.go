// Package timing has the times that safety and failover depend on, and the two mechanisms that all timeouts share.
//
// The times stand in one struct for each layer: Raft, Volume and Gateway. All are multiples of two base values, the
// longest usual round trip and the longest usual write to a disk, and a Scale stretches both. relations_test.go states
// how the times must relate to each other, and why.
package timing

import (
	"context"
	"time"
)

// Scale is the factor by which a cluster stretches its times. 0 stands for 1.
type Scale int

// MaxScale is the highest Scale. Times that do not stretch, such as the timeouts of idle connections, leave room for it.
const MaxScale = 8

// Valid returns the nearest scale from 1 to MaxScale.
func (s Scale) Valid() Scale { return min(max(s, 1), MaxScale) }

// Stretch returns what a time becomes at this scale.
func (s Scale) Stretch(d time.Duration) time.Duration { return time.Duration(s.Valid()) * d }

// RoundTrip is the longest that a small message and its answer usually take.
func (s Scale) RoundTrip() time.Duration { return s.Stretch(50 * time.Millisecond) }

// Stall is the longest that a healthy disk takes for a write.
func (s Scale) Stall() time.Duration { return s.Stretch(time.Second) }

// Of returns the scale that a client of the MDS has learned, and 1 for anything else.
func Of(meta any) Scale {
	if m, knows := meta.(interface{ TimeScale() int }); knows {
		return Scale(m.TimeScale()).Valid()
	}
	return 1
}

// Within limits the wait for a call over the cluster's network to d, stretched by the scale that meta has learned.
func Within(ctx context.Context, meta any, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, Of(meta).Stretch(d))
}

// Outwait makes it safe for a server that last ran with scale s to start with next. A raft member forgets its promises
// when it exits, so it holds back votes after a start, but only for the Promise of its new scale. If that is shorter,
// Outwait sleeps for the old one. Store the new scale after Outwait, and before the member starts.
func (s Scale) Outwait(next Scale) {
	if next.Valid() < s.Valid() {
		time.Sleep(max(s.Copyset().Promise, s.MDS().Promise))
	}
}

// Late is the error of a call that got no answer in time, with the scale that its client knows or suspects.
type Late struct {
	Err   error
	Scale Scale
}

func (l Late) Error() string { return l.Err.Error() }
func (l Late) Unwrap() error { return l.Err }

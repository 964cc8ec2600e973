package leadership

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// MuchFaster is how many times faster another disk must be to count as better.
	MuchFaster = 4
	// busyChanges is for how many commit times a leader may commit nothing merely because all disks are busy.
	busyChanges = 32
)

// allStalled says whether some followers have answered, and each of them has stalled too.
func allStalled(followers map[backend.ServerID]Follower, stall time.Duration) bool {
	answered := false
	for _, f := range followers {
		if f.Answered && (f.Sync < stall/MuchFaster || stall == 0 && !f.Unhealthy) {
			return false
		}
		answered = answered || f.Answered
	}
	return answered
}

// betterLeader returns the follower with which changes commit soonest, or 0 if none removes the reason.
func betterLeader(why Reason, l Health, stall time.Duration, followers map[backend.ServerID]Follower) backend.ServerID {
	now := commitTime(l, followers, 0)
	best, bestTime := backend.ServerID(0), time.Duration(0)
	for id, f := range followers {
		if !f.Answered || f.Unhealthy || f.Full {
			continue
		}
		after := commitTime(l, followers, id)
		switch {
		case why == Stuck && (after > stall/2 || busyChanges*after > l.Stuck && MuchFaster*after > now):
			continue // it would be stuck, too
		case why == Slow && (f.Sync == 0 || MuchFaster*after > now):
			continue
		}
		if best == 0 || after < bestTime || after == bestTime && id < best {
			best, bestTime = id, after
		}
	}
	return best
}

// commitTime estimates how long a change takes to reach the disk of the leader, and enough others for a quorum.
// next is the follower that would lead, or 0 for the present leader.
func commitTime(l Health, followers map[backend.ServerID]Follower, next backend.ServerID) time.Duration {
	const never = time.Hour
	lead := l.Sync
	var syncs []time.Duration
	for id, f := range followers {
		switch {
		case id == next:
			lead = f.Sync
			syncs = append(syncs, l.Sync)
		case !f.Answered:
			syncs = append(syncs, never)
		default:
			syncs = append(syncs, f.Sync)
		}
	}
	slices.Sort(syncs)
	if need := (len(followers) + 1) / 2; need > 0 {
		return max(lead, syncs[need-1])
	}
	return lead
}

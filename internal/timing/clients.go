package timing

import "time"

// Volume has the times of the clients of copysets: open volumes, and the MDS when it makes a snapshot.
type Volume struct {
	// Try is how long a leader may take before the others are asked who leads.
	Try time.Duration
	// Claim is how long a leader may be silent before a follower is asked to take over, and Claiming how long that may take.
	Claim, Claiming time.Duration
	// Call bounds one attempt of a call to a leader that moves no data.
	Call time.Duration
	// Pause is the longest that a change waits for a snapshot, and Cut bounds all rounds of calls that make one.
	Pause, Cut time.Duration
}

// Volume returns those times.
func (s Scale) Volume() Volume {
	stall := s.Stall()
	return Volume{Try: 6 * s.RoundTrip(), Claim: stall, Claiming: 3 * stall, Call: 5 * stall, Pause: stall, Cut: stall * 5 / 2}
}

// Gateway has the times between the MDS and its clients, which are mostly gateways.
type Gateway struct {
	// Hedge is how long a call may take before the other MDS are asked who leads, and Who bounds that question.
	Hedge, Who time.Duration
	// Glance bounds a call whose answer is optional.
	Glance time.Duration
	// Call bounds one attempt at one MDS. A leader that gives no answer for so long is asked to give way.
	Call time.Duration
	// Renew bounds the renewal of leases.
	Renew time.Duration
	// A standby may replace the owner of a multipath volume whose connection was broken for Gone, or that was silent for
	// Silent. Of the time between two questions of standbys, at most Gap counts towards these.
	Gone, Silent, Gap time.Duration
	// Hold is how long commands wait for the next owner of a unit, from the last message of the former one.
	Hold time.Duration
}

// Gateway returns those times.
func (s Scale) Gateway() Gateway {
	trip, stall := s.RoundTrip(), s.Stall()
	return Gateway{Hedge: 5 * trip, Who: 6 * trip, Glance: 10 * trip, Call: 3 * stall, Renew: 2 * stall, Gone: 7 * trip, Silent: stall, Gap: 6 * trip, Hold: stall * 5 / 2}
}

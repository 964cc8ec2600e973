// Package leadership decides when a chunkserver gives a copyset to another leader. Raft's heartbeats show that
// a leader is alive, but not that it gets anything done. The package does no IO and reads no clock.
//
// The first row that applies decides:
//
//	reason    what is wrong with the leader                  who leads next
//	Claimed   a follower has asked for the leadership        that follower
//	Hung      its disk hangs or fails, or did so lately      any follower, unless all their disks stall too
//	Stuck     no change has committed for StuckAfter         a follower whose disk is fast enough; any, if none answers
//	Full      its disk is full                               a follower with space
//	Slow      its disk is much slower than the others        a follower with which changes are MuchFaster
//
// Without a better server the leadership stays. Backoff keeps it from going round in circles.
package leadership

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// StuckAfter is how long no change may commit before another server should lead.
	StuckAfter = time.Second
	// blindAfter is how long a stuck leader waits for a follower to say how it is. The fault that holds the changes up,
	// such as the loss of large packets, may hold that question up too, while heartbeats still pass.
	blindAfter = 2 * StuckAfter
	// MuchFaster is how many times faster another disk must be to count as better.
	MuchFaster = 4
	// busyChanges is for how many commit times a leader may get nothing through where all disks are busy.
	busyChanges = 32
)

// Reason is why another server should lead.
type Reason uint8

// The reasons are described in the package comment.
const (
	None Reason = iota
	Claimed
	Hung
	Stuck
	Full
	Slow
)

func (r Reason) String() string {
	return [...]string{
		None: "nothing is wrong", Claimed: "a client does not reach this one", Hung: "the disk hangs or fails",
		Stuck: "no change gets through", Full: "the disk is full", Slow: "the disk is slow",
	}[r]
}

// Leader is the health of the server that decides.
type Leader struct {
	// Sync is how long an fsync takes.
	Sync time.Duration
	// Unhealthy is true while the disk hangs or fails, and for a while afterwards. Stall is how long the present
	// write hangs, and 0 once the disk works again.
	Unhealthy bool
	Stall     time.Duration
	// FreshStall is true while idle followers cannot have noticed a stall of storage that they share with it.
	FreshStall bool
	Full, Slow bool
	// Draining is true while the server shuts down, which transfers all leaderships anyway.
	Draining bool
}

// Follower is the health of another voter. The zero value is a voter that has not answered.
type Follower struct {
	Answered bool
	// Sync is how long an fsync takes, or 0 if the server does not say.
	Sync         time.Duration
	Full, Unwell bool
}

// Copyset is what the leader knows of a copyset without asking other servers.
type Copyset struct {
	// Stuck is for how long changes have waited without one of them committing.
	Stuck time.Duration
	// Claimant is a follower that has asked for the leadership on behalf of a client or of a repair, or 0.
	Claimant backend.ServerID
	// TransferFailed says that the leader has tried to hand this term over before.
	TransferFailed bool
	// SharedStall is Decision.SharedStall of the last decision since the leader became unhealthy.
	SharedStall bool
}

// Decision says what to do with a leadership.
type Decision struct {
	// Transfer is false if the leadership stays. To is the next leader, or 0 for any follower.
	Transfer bool
	To       backend.ServerID
	// Force makes followers campaign if the transfer fails, since it may be waiting for the disk or the network.
	Force bool
	// SharedStall is true if the followers stand still too, as they do on common storage. The leadership then
	// stays after the stall as well.
	SharedStall bool
}

// Why returns the reason to look for another leader. Unless it is None or Claimed, Decide needs the followers.
func Why(l Leader, c Copyset) Reason {
	switch {
	case c.Claimant != 0 && c.Stuck <= StuckAfter/2: // a stuck leader is silent even for clients that reach it
		return Claimed
	case l.Unhealthy && (l.Stall > 0 || !c.SharedStall):
		return Hung
	case l.Unhealthy, l.Draining:
		return None
	case c.Stuck >= StuckAfter:
		return Stuck
	case l.Full:
		return Full
	case l.Slow:
		return Slow
	}
	return None
}

// Decide says whether a copyset moves, and to which follower. followers has all other voters.
func Decide(l Leader, c Copyset, followers map[backend.ServerID]Follower) Decision {
	d := Decision{SharedStall: c.SharedStall}
	switch why := Why(l, c); why {
	case Claimed:
		// A transfer needs several round trips. The congested link that starves the client may let none finish in time.
		d.Transfer, d.To, d.Force = true, c.Claimant, c.TransferFailed
	case Hung:
		d.SharedStall = allStalled(followers, l.Stall)
		d.Transfer = !d.SharedStall && (!l.FreshStall || c.Stuck > 0)
		d.Force = d.Transfer
	case Stuck, Full, Slow:
		d.To = betterLeader(why, l, c, followers)
		d.Transfer = d.To != 0 || why == Stuck && c.Stuck >= blindAfter && noneAnswers(followers)
		d.Force = d.Transfer && why == Stuck
	}
	return d
}

// noneAnswers says whether there are followers, and none of them has answered.
func noneAnswers(followers map[backend.ServerID]Follower) bool {
	for _, f := range followers {
		if f.Answered {
			return false
		}
	}
	return len(followers) > 0
}

// allStalled says whether some followers have answered, and each of them has stalled too.
func allStalled(followers map[backend.ServerID]Follower, stall time.Duration) bool {
	answered := false
	for _, f := range followers {
		if f.Answered && (f.Sync < stall/MuchFaster || stall == 0 && !f.Unwell) {
			return false
		}
		answered = answered || f.Answered
	}
	return answered
}

// betterLeader returns the follower with which changes commit soonest, or 0 if none removes the reason.
func betterLeader(why Reason, l Leader, c Copyset, followers map[backend.ServerID]Follower) backend.ServerID {
	now := commitTime(l, followers, 0)
	best, bestTime := backend.ServerID(0), time.Duration(0)
	for id, f := range followers {
		if !f.Answered || f.Unwell || f.Full {
			continue
		}
		after := commitTime(l, followers, id)
		switch {
		case why == Stuck && (after > StuckAfter/2 || busyChanges*after > c.Stuck && MuchFaster*after > now):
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
func commitTime(l Leader, followers map[backend.ServerID]Follower, next backend.ServerID) time.Duration {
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

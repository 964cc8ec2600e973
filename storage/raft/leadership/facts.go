// Package leadership decides when a member of a raft group hands over its leadership, for copysets and for the MDS.
//
// Raft's heartbeats show that a leader is alive, but not that it makes progress. So servers report facts, and a Machine
// answers with the next step. It does no IO and reads no clock: package raftnode carries the steps out.
//
// # Reasons
//
// The first row that applies decides, and testdata has a script for each. The times are the defaults of chunkservers.
//
//	reason     condition                                          next leader                    forced
//	Broken     the member has failed                              any                            no
//	Claimed    a gateway reaches only a follower, or only a       that follower                  at the second try
//	           follower reaches the last good copy of a block
//	Hung       a write fails or hangs for 1 s; on a chunkserver,  any, unless all their disks    yes
//	           also for 10 s afterwards                           stall too
//	Leaseless  an MDS has waited 1.5 s for a lease                any                            yes
//	Unready    a new leader applies nothing for 2 s               any                            no
//	Stranded   a new leader or an MDS commits nothing for 5 s     any that answers               at once
//	Stuck      a copyset commits nothing for 1 s                  one with a fast enough disk;   yes
//	                                                              any, if none answers for 2 s
//	Leaving    the replica moves to another server                any                            no
//	Full       the disk is full                                   one with space                 no
//	Slow       for 5 s, fsyncs take at least 5 ms and four        one that commits four times    no
//	           times as long as elsewhere                         as fast
//
// # Moves
//
// A move is one attempt to make another member the leader. It begins with a transfer to a follower that has the whole
// log. If that fails and the move is forced, the leader makes each follower campaign, and then abdicates.
//
// A copyset's moves back off from 2 s to a minute, unless the group has worked in between and clients again get no
// answers. An Unready or Stranded leader does not back off; if it is soon elected again, it gets twice the time
// instead. A Stranded leader hands over even if only one follower answers, because the silent one may be cut off from
// the leader alone. If that follower is really down, the same leader is elected again, and each election delays the
// catch-up of the remaining follower.
//
// Transfers that an operator, a shutdown or the balancer orders do not go through this package.
package leadership

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Reason is why another member should lead.
type Reason uint8

// The reasons, from the highest priority to the lowest.
const (
	None Reason = iota
	Broken
	Claimed
	Hung
	Leaseless
	Unready
	Stranded
	Stuck
	Leaving
	Full
	Slow
)

var reasons = [...]struct {
	text string
	// first is the step with which the move begins.
	first Step
	// force says that an election is forced if the transfer fails, because the same fault may be blocking the transfer.
	force bool
	// atOnce says that the back-off does not apply, because nobody is served while this member leads.
	atOnce bool
}{
	None:      {text: "nothing is wrong"},
	Broken:    {text: "this member has failed", first: Transfer, atOnce: true},
	Claimed:   {text: "a client does not reach this one", first: Transfer},
	Hung:      {text: "the disk hangs or fails", first: Ask, force: true},
	Leaseless: {text: "the others answer too late for a lease", first: Transfer, force: true},
	Unready:   {text: "it cannot apply its log", first: Transfer, atOnce: true},
	Stranded:  {text: "heartbeats arrive, but no entry commits", first: Probe, force: true, atOnce: true},
	Stuck:     {text: "no change gets through", first: Ask, force: true},
	Leaving:   {text: "its replica moves to another server", first: Transfer},
	Full:      {text: "the disk is full", first: Ask},
	Slow:      {text: "the disk is slow", first: Ask},
}

func (r Reason) String() string { return reasons[r].text }

// Facts are what a leader knows without asking other servers.
type Facts struct {
	Health
	Term uint64
	// Others are the other voters.
	Others []backend.ServerID
	// Applied, Commit and Last are the last entries that are applied, committed and in the log.
	Applied, Commit, Last uint64
	// Serves is false until all entries of earlier terms are applied. Broken says that the member cannot go on.
	Serves, Broken bool
	// Compares says that the followers can be asked for the health of their disks.
	Compares bool
	// Claimant is a follower that has asked for the leadership on behalf of a client or of a repair, or 0. Only the
	// claim of a voter counts.
	Claimant backend.ServerID
	// Leaving says that this member is to be removed from the group.
	Leaving bool
}

// Health is what the server around a member knows.
type Health struct {
	// Sync is how long an fsync takes.
	Sync time.Duration
	// Unhealthy is true while the disk hangs or fails, and perhaps for a while afterwards. Changes counts how often that
	// has changed. Stall is how long the present write hangs, and 0 once the disk works again.
	Unhealthy bool
	Changes   int
	Stall     time.Duration
	// FreshStall is true while a stall is so recent that idle followers on the same storage cannot have noticed it yet.
	FreshStall bool
	Full, Slow bool
	// Draining is true while the server shuts down, which transfers all leaderships anyway.
	Draining bool
	// Stuck is how long changes have waited without one of them committing, and Leaseless how long a call has waited for a lease.
	Stuck, Leaseless time.Duration
}

// Follower is the health of another voter. The zero value is a voter that has not answered.
type Follower struct {
	Answered bool
	// Sync is how long an fsync takes, or 0 if the server does not say.
	Sync            time.Duration
	Full, Unhealthy bool
}

package raftnode

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
)

// Votes and heartbeats are small, so a member whose large packets are lost can become or stay the leader, and commit
// nothing. The heartbeats of such a stranded leader keep the others from electing another. So it makes one of them
// campaign. It does that only if they are a quorum without it, because otherwise it is the only member that can bring
// a follower up to date, however long that takes.

// strandedAfter is how long a leader may commit no entry. The time doubles until the group commits again, so that one
// of the members serves if all are slow.
const strandedAfter = 5 * time.Second

// strandings counts the elections that this member has forced at one commit index.
type strandings struct {
	commit uint64
	count  int
}

// leaveIfStranded watches a leadership until it ends, or until it serves under Options.Steered.
func (n *Node) leaveIfStranded(l *Leadership) {
	past, since := strandings{}, time.Now()
	if last := n.leadership.stranded.Load(); last != nil {
		past = *last
	}
	for range await.Ticks(l.Ctx, strandedAfter/10) {
		if n.opts.Steered && l.serves.Load() {
			return
		}
		if commit := n.CommitIndex(); commit != past.commit || commit >= n.LastIndex() {
			past, since = strandings{commit: commit}, time.Now()
		}
		if time.Since(since) < strandedAfter<<min(past.count, 10) {
			continue
		}
		if others := n.followingVoters(l); 2*len(others) > len(n.Voters()) {
			next := others[past.count%len(others)] // the previous one may have had too short a log
			past.count++
			n.leadership.stranded.Store(new(past))
			n.opts.Logger.Warn("makes a follower campaign: heartbeats arrive, but no entry commits", "term", l.Term, "follower", uint32(next))
			ctx, cancel := l.within(n.life, stepTimeout)
			if n.handOver(ctx, l, next) != nil {
				n.takeLease(l)
			}
			cancel()
		}
		since = time.Now()
	}
}

// followingVoters returns the other voters that answer a heartbeat.
func (n *Node) followingVoters(l *Leadership) []backend.ServerID {
	return slices.DeleteFunc(n.otherVoters(), func(id backend.ServerID) bool {
		ctx, cancel := l.within(n.life, stepTimeout)
		defer cancel()
		n.opts.Links.Resume()
		return !n.HasEntry(ctx, l, id, 0, 0)
	})
}

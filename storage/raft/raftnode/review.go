package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/leadership"
)

// Report is what the server around a leader knows. It holds until the next one, or the end of the term.
type Report struct {
	leadership.Health
	// Ask, unless nil, asks a follower's server for its health. It returns within Times.Ask.
	Ask func(backend.ServerID) leadership.Follower
}

// judge is the leadership.Machine of a Node, with its lock.
type judge struct {
	mu sync.Mutex // guards the machine, and Leadership.report
	leadership.Machine
}

// Review has a leader decide whether to stay. It does not block. The server calls it regularly while the member serves.
// Before that, and after a failure, the Node reviews the leadership by itself.
func (n *Node) Review(r Report) {
	if l := n.leadership.current.Load(); l != nil {
		n.judge.mu.Lock()
		l.report = r
		n.judge.mu.Unlock()
		n.review(l, leadership.Facts{})
	}
}

// Claimed reports that a follower has asked for the leadership. It does not block.
func (n *Node) Claimed(follower backend.ServerID) {
	n.review(n.leadership.current.Load(), leadership.Facts{Claimant: follower})
}

// Leave reports that this leader is to be removed from the group. Repeat it until another member leads.
func (n *Node) Leave() { n.review(n.leadership.current.Load(), leadership.Facts{Leaving: true}) }

// StepDown is for a leader that cannot serve. It releases the lease for the rest of the term, and has the leadership
// moved.
func (n *Node) StepDown() { n.stepDown(n.leadership.current.Load()) }

func (n *Node) stepDown(l *Leadership) {
	if l != nil && !l.broken.Swap(true) {
		n.spawn(func() {
			n.whileLeading(l, func() { n.opts.Links.Release(l.Ctx) })
			n.reviewWhile(l, l.broken.Load)
		})
	}
}

// Rescue is leadership.Machine.Rescue for this member.
func (n *Node) Rescue(peerIsLeaderless bool) (claim bool) {
	n.judge.mu.Lock()
	defer n.judge.mu.Unlock()
	return n.judge.Rescue(time.Now(), peerIsLeaderless)
}

func (n *Node) reviewWhile(l *Leadership, needed func() bool) {
	for range waits.NowAndTicks(l.Ctx, n.opts.Times.Step/4) {
		n.review(l, leadership.Facts{})
		if !needed() {
			return
		}
	}
}

// review completes the facts, and starts the move that follows from them. l may be nil.
func (n *Node) review(l *Leadership, f leadership.Facts) {
	if l == nil || l.Ctx.Err() != nil {
		return
	}
	f.Term, f.Others, f.Serves, f.Broken = l.Term, n.otherVoters(), l.serves.Load(), l.broken.Load()
	f.Applied, f.Commit, f.Last = n.opts.Applied(), n.CommitIndex(), n.LastIndex()
	n.judge.mu.Lock()
	defer n.judge.mu.Unlock()
	report, others := l.report, f.Others
	f.Health, f.Compares = report.Health, report.Ask != nil
	if a := n.judge.Review(time.Now(), f); a.Step != leadership.Stay {
		n.spawn(func() { n.move(l, a, others, report) })
	}
}

// move carries out steps until the machine has no more.
func (n *Node) move(l *Leadership, a leadership.Action, others []backend.ServerID, r Report) {
	done, ended := false, false
	for a.Step != leadership.Stay {
		ctx, cancel := context.WithTimeout(n.life, a.Timeout)
		var answers map[backend.ServerID]leadership.Follower
		switch a.Step {
		case leadership.Ask:
			answers = waits.Gather(others, func(id backend.ServerID) (leadership.Follower, bool) { return r.Ask(id), true })
		case leadership.Probe:
			n.opts.Links.Resume()
			answers = waits.Gather(others, func(id backend.ServerID) (leadership.Follower, bool) {
				return leadership.Follower{Answered: n.HasEntry(ctx, l, id, 0, 0)}, true
			})
		case leadership.Abdicate:
			n.opts.Links.Abdicate(l.Term)
			ended = true
		default:
			done = n.transferOrForce(ctx, l, a)
			ended = l.Ctx.Err() != nil
		}
		cancel()
		n.judge.mu.Lock()
		if answers != nil {
			a = n.judge.Heard(time.Now(), answers)
		} else {
			a = n.judge.Tried(done)
		}
		n.judge.mu.Unlock()
	}
	if path := n.opts.Moves[a.Why]; ended && path != nil {
		path.Reached()
	}
}

// transferOrForce carries out a Transfer or Force step, and reports whether no further step is needed.
func (n *Node) transferOrForce(ctx context.Context, l *Leadership, a leadership.Action) (done bool) {
	if leader, term := n.Leader(); leader != 0 && term > l.Term || n.life.Err() != nil {
		return true
	}
	log := n.opts.Logger.With("term", l.Term, "to", uint32(a.To), "because", a.Why.String())
	var err error
	if a.Step == leadership.Transfer {
		log.Warn("another server shall lead")
		_, err = n.transferTerm(ctx, l, a.To)
	} else {
		log.Warn("cannot transfer a leadership: making a follower campaign")
		err = n.force(ctx, l, a.To)
	}
	if err != nil && n.life.Err() == nil {
		log.Warn("no new leader is known yet", "err", err)
	}
	return err == nil
}

// Holder is embedded in a public type, so that servers can report to its Node without a public method for that.
type Holder struct{ raftNode *Node }

// Hold returns the Holder of a Node.
func Hold(n *Node) Holder { return Holder{n} }

func (h Holder) held() *Node { return h.raftNode }

// Of returns the Node of a value that embeds a Holder.
func Of(h interface{ held() *Node }) *Node { return h.held() }

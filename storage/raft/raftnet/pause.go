package raftnet

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// The library cannot pause an idle group. For each follower, a leader's raft has two goroutines on short random timers:
// one sends heartbeats, the other repeats its last request. Both call the transport, so the transport pauses them by
// not returning while the follower is up to date. Raft would step down if it did not hear from its followers, so
// maintainPauses keeps giving it answers. The replication to a learner or to an absent server does not pause.

// pauseAfter is the number of consecutive requests with nothing new after which the replication to a follower pauses.
// Requests are counted rather than timed, so that raft has seen the entries for which Resume was called even if the
// process was stopped in between.
const pauseAfter = 8

// pause is the state of the paused replication to one follower.
type pause struct {
	// answer is the last answer that raft got. maintainPauses delivers it repeatedly.
	answer *future
	// over is closed when the pause ends.
	over chan struct{}
}

// Resume ends the pauses of the group. With Options.Rest, call it whenever entries were appended to the log:
// otherwise raft does not get to send them.
func (g *Group) Resume() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.resumeLocked()
}

// resume is called for each request that is really sent.
func (g *Group) resume(to backend.ServerID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.memberLocked(to).resumeLocked()
}

func (g *Group) resumeLocked() {
	for _, m := range g.members {
		m.resumeLocked()
	}
}

func (m *member) resumeLocked() {
	m.repeats = 0
	if m.pause != nil {
		close(m.pause.over)
		m.pause = nil
	}
}

// pauseAt is called with each request that the pipeline has answered itself. It returns when raft may go on.
func (p *pipeline) pauseAt(f *future) {
	over := p.group.beginPause(p.peer.id, f)
	if over == nil {
		return
	}
	p.group.net.stats.paused.Add(1)
	defer p.group.net.stats.paused.Add(-1)
	select {
	case <-over:
	case <-p.closed:
		p.group.resume(p.peer.id)
	}
}

// beginPause counts a request with nothing new, and begins a pause if one is due. Otherwise it returns nil.
func (g *Group) beginPause(to backend.ServerID, f *future) (over <-chan struct{}) {
	if g.net.opts.Rest == 0 || f.commit < f.args.PrevLogEntry {
		return nil // the follower has yet to hear of a commit
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	m := g.memberLocked(to)
	m.repeats++
	if m.repeats < pauseAfter || m.pause != nil || !g.isFollowedLocked(m, f.args.Term) {
		return nil
	}
	m.pause = &pause{answer: f, over: make(chan struct{})}
	return m.pause.over
}

// isFollowedLocked says whether this replica leads in term, and a voter supports it.
func (g *Group) isFollowedLocked(m *member, term uint64) bool {
	d := &g.leading
	return d.on && !d.released && d.term == term && g.term == term && m.supports == term && slices.Contains(g.voters, m.id)
}

// maintainPauses stands in for the heartbeats of all groups that pause, until the Net closes.
func (n *Net) maintainPauses() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-waits.NextBeat(heartbeatEvery):
		}
		for _, g := range *n.groups.Load() {
			g.maintainPauses()
		}
	}
}

// maintainPauses gives raft an answer from each paused follower that still supports this leader, as answerHeartbeat
// would. For any other follower it ends the pause, so that raft notices the problem itself.
func (g *Group) maintainPauses() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.members {
		switch p := m.pause; {
		case p == nil:
		case g.isFollowedLocked(m, p.answer.args.Term):
			p.answer.pipeline.deliver(p.answer)
		default:
			m.resumeLocked()
		}
	}
}

// awaitResume holds a heartbeat back during a pause.
func (g *Group) awaitResume(to backend.ServerID) {
	g.mu.Lock()
	p := g.memberLocked(to).pause
	g.mu.Unlock()
	if p != nil {
		<-p.over
	}
}

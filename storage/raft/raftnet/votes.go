package raftnet

import (
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
)

// votes is the state of a group in elections. Group.mu guards it.
type votes struct {
	// startup is until when all votes are held back, because this replica may have made a promise
	// before it was started again.
	startup instant
	// unanswered is the number of RequestVotes that raft has got and not answered.
	unanswered int
	// held has the RequestVotes that a promise holds back. Invariant: len(held) <= maxHeldVotes.
	held []*inbound
	// granted is when raft last voted for another replica, in grantedTerm.
	granted     instant
	grantedTerm uint64
	// term is the one in which raft last asked for votes. denied lists the voters that did not grant theirs, and
	// lost says that the others, without the suspected ones, are no quorum.
	term   uint64
	denied []backend.ServerID
	lost   bool
	// lostAsCandidate says that raft has lost that election but is still a candidate. It was not given a newer term, because
	// that would have deposed the winner.
	lostAsCandidate bool
	// adopted is the last term that adoptTermLocked has given raft.
	adopted uint64
}

// votesHeldUntilLocked returns until when promises hold back votes, both to raft and from it: a
// replica that asks for votes has voted for itself.
func (g *Group) votesHeldUntilLocked() instant {
	return max(g.votes.startup, g.follows.promise.until, g.leading.reported)
}

var errHeldLong = errors.New("vote held back: a promise to the leader holds")

// vote handles a RequestVote. Raft gets it when no promise holds it back.
func (g *Group) vote(in *inbound) {
	g.mu.Lock()
	now := g.net.now()
	in.since = now
	if g.isClosed {
		g.mu.Unlock()
		in.refuse(errGroupClosed)
		return
	}
	if g.leading.alone {
		// A single voter renews its lease with each read. End it; reads may have it until now +
		// Lease.
		g.leading.reported = now.add(g.net.opts.Lease)
		g.dropLeaseLocked()
	}
	free := g.votesHeldUntilLocked()
	if now >= free {
		g.votes.unanswered++
		g.mu.Unlock()
		g.deliver(in)
		return
	}
	full := len(g.votes.held) == maxHeldVotes
	if !full {
		g.votes.held = append(g.votes.held, in)
		g.net.stats.heldVotes.Add(1)
	}
	g.mu.Unlock()
	if full {
		in.refuse(errHeldLong)
		return
	}
	g.net.clock.at(free, g)
}

// deliverHeldVotes gives raft the held votes if the promises have run out. It refuses the requests whose link is
// closed, or that have waited too long.
func (g *Group) deliverHeldVotes() {
	g.mu.Lock()
	now := g.net.now()
	free := g.votesHeldUntilLocked()
	var pass, drop []*inbound
	keep := g.votes.held[:0]
	for _, in := range g.votes.held {
		switch {
		case in.link.isClosed() || now-in.since >= instant(g.net.times.Step):
			drop = append(drop, in)
		case now >= free:
			pass = append(pass, in)
		default:
			keep = append(keep, in)
		}
	}
	clear(g.votes.held[len(keep):])
	g.votes.held = keep
	g.votes.unanswered += len(pass)
	again := len(keep) > 0
	g.mu.Unlock()
	for _, in := range drop {
		in.refuse(errHeldLong)
	}
	for _, in := range pass {
		g.deliver(in)
	}
	if again {
		g.net.clock.at(free, g)
	}
}

// voteAnswered records that raft has answered a RequestVote. in is nil if raft did not get it.
func (g *Group) voteAnswered(in *inbound, granted bool) {
	defer g.confirm()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.votes.unanswered--
	now := g.net.now()
	if granted {
		g.observeLocked(in.term)
		g.votes.granted, g.votes.grantedTerm = now, in.term
	}
	g.computeLeaseLocked()
	if g.campaignState.on {
		g.net.clock.at(now, g) // stand may wait for this answer
	}
}

var errElectionOver = errors.New("vote request cancelled: this replica follows the winner")

// awaitPromises waits until no promise holds back the votes of term.
func (g *Group) awaitPromises(term uint64) error {
	for {
		g.mu.Lock()
		wait := g.votesHeldUntilLocked() - g.net.now()
		changed, over := g.changed.Wait(), g.follows.term >= term
		g.mu.Unlock()
		switch {
		case wait <= 0:
			return nil
		case over: // the winner would renew the promise for ever
			return errElectionOver
		}
		timer := time.NewTimer(time.Duration(wait))
		select {
		case <-timer.C:
		case <-changed:
		case <-g.closed:
			return raft.ErrTransportShutdown
		case <-*g.retired.Load():
			return raft.ErrTransportShutdown
		}
		timer.Stop()
	}
}

// RequestVote implements raft.Transport.
func (g *Group) RequestVote(id raft.ServerID, _ raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if g.lacksRequiredLog(args.LastLogTerm, args.LastLogIndex) {
		return errLogRequired
	}
	g.mu.Lock()
	g.observeLocked(args.Term)
	if g.votes.term != args.Term {
		g.votes.term, g.votes.denied, g.votes.lost, g.votes.lostAsCandidate = args.Term, nil, false, false
	}
	g.mu.Unlock()
	var c *call
	err := g.awaitPromises(args.Term)
	if err == nil {
		c, err = g.control(ParsePeer(id), typeVote, voteTimeout, func(m *message) {
			m.q.arena = appendVote(m.q.arena, args.Term, args.LastLogIndex, args.LastLogTerm, args.LeadershipTransfer)
		})
	}
	if err == nil {
		*resp = raft.RequestVoteResponse{RPCHeader: responseHeader, Term: c.term, Granted: c.granted}
		if c.granted {
			g.noteSupport(ParsePeer(id), args.Term)
		}
	}
	if err == nil && c.granted || errors.Is(err, raft.ErrTransportShutdown) || !g.electionLost(ParsePeer(id), args.Term) {
		return err
	}
	if g.nobodyWon(args.Term) {
		// As a candidate, raft would ignore TimeoutNow until its election timeout. A newer
		// term, in which nobody has voted, makes it a follower that can stand again at once.
		*resp = raft.RequestVoteResponse{RPCHeader: responseHeader, Term: max(c.termOr(0), args.Term+1)}
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.votes.term == args.Term {
		g.votes.lostAsCandidate = true
	}
	return err
}

// noteSupport records a vote for this replica.
func (g *Group) noteSupport(id backend.ServerID, term uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := g.memberLocked(id)
	m.supports = max(m.supports, term)
}

// electionLost counts a denied vote. It returns true for the one that loses an election, which begins a campaign unless
// the winner is known. A suspected voter that has not voted counts as a denial too: the request to it fails only
// when its link is closed, and until then a split vote would keep both candidates waiting.
func (g *Group) electionLost(voter backend.ServerID, term uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	v := &g.votes
	if v.term != term || v.lost {
		return false
	}
	v.denied = append(v.denied, voter)
	possible := 0
	for _, id := range g.voters {
		p := g.net.peer(id)
		silent := p != nil && p.suspected.Load() && g.memberLocked(id).supports < term
		if !silent && !slices.Contains(v.denied, id) {
			possible++
		}
	}
	v.lost = possible <= len(g.voters)/2
	if v.lost && !g.campaignState.on && g.follows.term < term {
		g.beginLocked(false)
	}
	return v.lost
}

// nobodyWon waits a while for a winner of the election of term to show up. It returns false if
// there is one, because a newer term would depose it.
func (g *Group) nobodyWon(term uint64) bool {
	g.mu.Lock()
	leave, won := g.afterVoteLocked(), g.follows.term >= term
	g.mu.Unlock()
	if won {
		return false
	}
	timer := time.NewTimer(leave/2 + jitter(leave/2))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-g.closed:
		return false
	case <-*g.retired.Load():
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.campaignState.on || g.term > term {
		return false
	}
	g.campaignState.due = g.net.now().add(g.net.times.Stagger/4 + time.Duration(g.rankLocked())*g.campaignState.pace() + jitter(g.campaignState.pace()))
	g.net.clock.at(g.campaignState.nextLook(g.net.now()), g)
	return true
}

func (c *call) termOr(none uint64) uint64 {
	if c == nil {
		return none
	}
	return c.term
}

// RequestPreVote implements raft.WithPreVote. A raft that stands because of its own timers ignores
// TimeoutNow. So during a campaign its pre-vote waits for this replica's turn, and is sent again
// each turn.
func (g *Group) RequestPreVote(id raft.ServerID, _ raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if g.lacksRequiredLog(args.LastLogTerm, args.LastLogIndex) {
		return errLogRequired
	}
	g.adjustElectionTimeout() // for raft's next try
	q := g.newPreVote(ParsePeer(id), args.Term)
	for {
		if err := g.awaitTurn(q); errors.Is(err, errReplaced) {
			*resp = raft.RequestPreVoteResponse{RPCHeader: responseHeader, Term: args.Term} // raft would log an error
			return nil
		} else if err != nil {
			return err
		}
		c, err := g.control(q.member.id, typePreVote, voteTimeout, func(m *message) {
			m.q.arena = appendVote(m.q.arena, args.Term, args.LastLogIndex, args.LastLogTerm, false)
		})
		switch {
		case err == nil && (c.granted || c.term > args.Term):
			*resp = raft.RequestPreVoteResponse{RPCHeader: responseHeader, Term: c.term, Granted: c.granted}
			return nil
		case q.turn > 0:
		case err != nil:
			return err
		default:
			*resp = raft.RequestPreVoteResponse{RPCHeader: responseHeader, Term: c.term}
			return nil
		}
	}
}

// preVote is a pre-vote in term that a member is to answer.
type preVote struct {
	member *member
	term   uint64
	// turn is the last Group.turn that the pre-vote has seen, or 0 if there can be no campaign. waiting says that it
	// waits for the next turn.
	turn    uint64
	waiting bool
	// replaced is closed when raft asks the member again. Without a quorum no turn comes, but raft asks again after
	// each election timeout. The older requests must then end, or they would pile up.
	replaced chan struct{}
}

func (g *Group) newPreVote(to backend.ServerID, term uint64) *preVote {
	g.mu.Lock()
	defer g.mu.Unlock()
	q := &preVote{member: g.memberLocked(to), term: term, replaced: make(chan struct{})}
	if older := q.member.preVote; older != nil {
		close(older.replaced)
	}
	q.member.preVote = q
	if !g.campaignState.on {
		g.beginLocked(false)
	}
	if g.campaignState.on {
		q.turn = g.turn
	}
	return q
}

var (
	errNoPreVote = errors.New("pre-vote cancelled: there is a newer one, a newer term, or a leader")
	errReplaced  = errors.New("pre-vote replaced while it waited for its turn")
)

// awaitTurn waits for this replica's turn in the campaign, if there is one.
func (g *Group) awaitTurn(q *preVote) error {
	for q.turn > 0 {
		g.mu.Lock()
		turned := g.turned.Wait()
		over := !g.campaignState.on || !g.currentLocked(q)
		q.waiting = !over && g.turn == q.turn
		wait := q.waiting
		q.turn = g.turn
		g.mu.Unlock()
		switch {
		case over:
			return errNoPreVote
		case !wait:
			return nil
		}
		select {
		case <-turned:
		case <-q.replaced:
			return errReplaced
		case <-*g.retired.Load():
			return raft.ErrTransportShutdown
		case <-g.closed:
			return raft.ErrTransportShutdown
		}
	}
	return nil
}

// currentLocked says whether raft still needs the answer to a pre-vote.
func (g *Group) currentLocked(q *preVote) bool { return q.member.preVote == q && q.term > g.term }

// standingLocked says whether raft stands because of its own timers, and its pre-vote waits for a
// turn.
func (g *Group) standingLocked() bool {
	return slices.ContainsFunc(g.members, func(m *member) bool {
		return m.preVote != nil && m.preVote.waiting && g.currentLocked(m.preVote)
	})
}

package raftnet

import (
	"encoding/binary"
	"hash/fnv"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// campaign is a group's search for a new leader.
type campaign struct {
	on bool
	// leaderLost says that the leader is dead or silent. Otherwise raft began the campaign because of its own timers,
	// and there may be a leader that it does not hear. Then this package starts no election, and only paces raft's own
	// pre-votes.
	leaderLost bool
	// term is that of the last leader. A leader in a newer term ends the campaign.
	term uint64
	// due is when this replica's next turn comes.
	due instant
	// step is the time between two candidates in the first try: see pace.
	step time.Duration
	// tries is how often this replica stood and did not win. A campaign that begins soon after
	// another one takes over all but one of its tries.
	tries int
}

const (
	// On a slow disk, each voter waits for campaignSyncs syncs of the one before it: a vote takes two, and others may be
	// queued before them.
	campaignSyncs = 4
	// campaignMax bounds the pace as it doubles with each try, stepMax the first pace on a slow
	// disk.
	campaignMax = 4 * time.Second
	stepMax     = 15 * time.Second
	// campaignLook is how often a campaign that waits for its turn checks the speed of the disk.
	campaignLook = time.Second
	// campaignMemory is how long the tries of a campaign count for the next one.
	campaignMemory = 10 * time.Second
	// electionPaces is how many paces an election waits for votes, electionTimeoutMax the longest
	// wait: a candidate that has lost does not notice that it should stand again before the wait
	// ends.
	electionPaces      = 8
	electionTimeoutMax = 30 * time.Second
)

// pace is the time between two candidates. It doubles with each try: if storing and sending a vote
// takes longer than that, all vote for themselves before they hear of the others, term after term.
func (c *campaign) pace() time.Duration {
	return timing.Backoff{First: c.step, Last: max(c.step, campaignMax)}.At(c.tries)
}

// step returns the pace of a first try.
func (g *Group) step() time.Duration {
	if g.gate == nil {
		return g.net.times.Stagger
	}
	return min(max(g.net.times.Stagger, campaignSyncs*g.gate.SyncTime()), stepMax)
}

// afterVoteLocked returns how long a voter does not stand itself after it has voted for another candidate.
func (g *Group) afterVoteLocked() time.Duration {
	return max(3*g.net.times.Stagger, g.campaignState.pace())
}

// died is called when an incarnation of a peer is known to be dead.
func (n *Net) died(p *peer, incarnation uint64, why string) {
	n.stats.deaths.Add(1)
	n.opts.Logger.Info("raft links: peer is dead", "peer", p.id, "why", why)
	for _, g := range *n.groups.Load() {
		g.leaderDied(p.id, incarnation)
	}
}

// leaderDied begins a campaign if the peer led the group. It also ends a promise to the dead
// process. Incarnation 0 means that the peer is only suspected: then the promise holds.
func (g *Group) leaderDied(id backend.ServerID, incarnation uint64) {
	g.mu.Lock()
	f := &g.follows
	freed := incarnation != 0 && f.promise.to == id && f.promise.incarnation == incarnation && f.promise.until != 0
	if freed {
		f.promise.until = 0
		g.changed.Wake()
	}
	if f.leader == id && (incarnation == 0 || f.incarnation == incarnation) {
		g.leaderLostLocked()
	}
	g.mu.Unlock()
	if freed {
		g.deliverHeldVotes()
	}
}

// leaderLostLocked begins a campaign because the last leader is lost.
func (g *Group) leaderLostLocked() {
	if g.campaignState.on && g.campaignState.leaderLost || g.leading.term > g.follows.term {
		return // already campaigning, or this replica was the last leader and the others campaign
	}
	g.beginLocked(true)
}

// beginLocked begins a campaign.
func (g *Group) beginLocked(lost bool) {
	if !g.voting || g.leading.on || g.isClosed {
		return
	}
	now := g.net.now()
	next := campaign{on: true, leaderLost: lost, term: g.follows.term, step: g.step()}
	if g.campaignState.tries > 0 && now < g.campaignState.due.add(campaignMemory) {
		next.tries = g.campaignState.tries - 1
	}
	next.due = now.add(time.Duration(g.rankLocked()) * next.pace())
	g.campaignState = next
	g.net.clock.at(next.nextLook(now), g)
}

// rankLocked returns the position of this replica in the order in which the voters stand. It differs from group to
// group, so that the groups of a dead server get different leaders.
func (g *Group) rankLocked() int {
	weigh := func(id backend.ServerID) uint64 {
		var b [12]byte
		binary.BigEndian.PutUint32(b[:], uint32(g.id))
		binary.BigEndian.PutUint32(b[4:], uint32(g.follows.leader))
		binary.BigEndian.PutUint32(b[8:], uint32(id))
		h := fnv.New64a()
		h.Write(b[:])
		return h.Sum64()
	}
	rank, mine := 0, weigh(g.net.opts.Self)
	for _, id := range g.voters {
		if id != g.follows.leader && weigh(id) < mine {
			rank++
		}
	}
	return rank
}

// stand makes raft stand for election if it is this replica's turn and a majority is in reach.
func (g *Group) stand() {
	g.mu.Lock()
	c, now := &g.campaignState, g.net.now()
	if !c.on || g.leading.on || g.isClosed || g.follows.term > c.term {
		g.stopCampaignLocked()
		g.mu.Unlock()
		return
	}
	// A campaign that began while the disk hung must not keep that pace after the disk has recovered.
	if step := g.step(); 2*step < c.step {
		c.step = step
		c.due = min(c.due, now.add(c.pace()+jitter(c.pace())))
	}
	if now >= c.due {
		switch {
		case g.votes.unanswered > 0: // raft may be voting for another candidate
			g.mu.Unlock()
			return // voteAnswered starts this again
		case g.votes.grantedTerm > c.term && now-g.votes.granted < instant(g.afterVoteLocked()):
			c.due = g.votes.granted.add(g.afterVoteLocked() + jitter(c.pace()))
		case now < g.votesHeldUntilLocked():
			c.due = g.votesHeldUntilLocked()
		case !g.majorityHeardLocked(now):
			// This replica cannot win. It would only raise the term, and depose the leader of
			// the others when it can reach them again.
			c.due = now.add(g.net.times.StandAgain)
		case !g.takeTurnLocked():
			c.due = now.add(g.net.times.StandAgain)
		default:
			c.tries++
			pause := max(g.net.times.StandAgain, c.pace())
			c.due = now.add(pause + jitter(pause*2/3))
		}
	}
	due := c.nextLook(now)
	g.mu.Unlock()
	g.net.clock.at(due, g)
}

// nextLook returns when the campaign is next examined: at its turn, or at the next full campaignLook before that.
func (c *campaign) nextLook(now instant) instant {
	return min(c.due, (now/instant(campaignLook)+1)*instant(campaignLook))
}

// takeTurnLocked makes raft stand if it can, and says whether it did.
func (g *Group) takeTurnLocked() bool {
	if g.campaignState.leaderLost {
		g.net.stats.campaigns.Add(1)
	}
	switch {
	case g.standingLocked():
		g.nextTurnLocked()
	case g.campaignState.leaderLost:
		g.injectLocked()
	default:
		return false // raft is not a candidate now
	}
	return true
}

// injectLocked makes raft stand at once, by sending it a TimeoutNow. A candidate would ignore that until its election
// timeout, which may be a minute. So one that waits in a lost election first gets a newer term, and becomes a follower.
func (g *Group) injectLocked() {
	if g.votes.lostAsCandidate {
		g.adoptTermLocked(g.votes.term + 1)
	}
	in := g.net.newInbound(g, nil, typeTimeoutNow, 0)
	in.rpc.Command = &raft.TimeoutNowRequest{RPCHeader: headerOf(g.net.opts.Self)}
	if g.inbox.put(in) != nil {
		in.free()
	}
}

// nextTurnLocked releases the pre-votes that wait for this replica's turn.
func (g *Group) nextTurnLocked() {
	g.turn++
	g.turned.Wake()
}

func (g *Group) stopCampaignLocked() {
	if g.campaignState.on {
		g.campaignState.on = false
		g.nextTurnLocked()
	}
}

// OnElectionTimeout sets the function that changes raft's election timeout: how long an election
// waits for votes at least. fn must neither block nor call the Group. Call OnElectionTimeout before
// the group has a leader.
func (g *Group) OnElectionTimeout(fn func(time.Duration)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.onElectionTimeout = fn
}

// adjustElectionTimeout sets raft's election timeout. It depends on the speed of the disk, and on
// the tries of this campaign or of the last one.
func (g *Group) adjustElectionTimeout() {
	want := g.step()
	g.mu.Lock()
	defer g.mu.Unlock()
	c := &g.campaignState
	if end := c.due.add(campaignMemory); c.on || c.tries > 0 && g.net.now() < end {
		want = min(electionPaces*c.pace(), electionTimeoutMax)
		if !c.on {
			g.net.clock.at(end, g)
		}
	}
	if want != g.electionTimeout && !g.isClosed {
		g.electionTimeout = want
		g.onElectionTimeout(want)
	}
}

func jitter(d time.Duration) time.Duration { return rand.N(d) }

// majorityHeardLocked says whether a majority of the voters can be reached.
func (g *Group) majorityHeardLocked(now instant) bool {
	heard := 1 // this one
	for _, id := range g.voters {
		if p := g.net.peer(id); p != nil && p.control.Load() != nil && now-instant(p.heard.Load()) < instant(g.net.opts.Suspect) {
			heard++
		}
	}
	return heard > len(g.voters)/2
}

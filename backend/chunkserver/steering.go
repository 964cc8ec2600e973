package chunkserver

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/pb"
)

const (
	// steerEvery is the time between two looks at the copysets that are led here.
	steerEvery = 200 * time.Millisecond
	// stuckAfter is how long no change may get through before another server shall lead.
	stuckAfter = time.Second
	// standstill is when a leader stops waiting for its turn to transfer. A server that is only busy gets
	// something through in that time.
	standstill = 3 * time.Second
	// A claim that comes between claimAgain and claimGap after an earlier one says the same of a client.
	claimAgain = 1500 * time.Millisecond
	claimGap   = 10 * time.Second
	// busyChanges: where all disks are busy, a leader may get nothing through for the time of so many changes.
	busyChanges = 32
	// muchFaster is how many times faster another leader must be than a slow one.
	muchFaster = 4
	// briefTimeout bounds the question to the other servers how they are.
	briefTimeout = 300 * time.Millisecond
	// maxClaims bounds the claims that wait.
	maxClaims = 256
)

// steering moves leaderships to servers that serve them better. Pings do not show that: a leader may
// be alive, and get nothing done.
//
//	what is wrong here                               who leads next
//	no change gets through for stuckAfter            a follower whose disk is quick enough
//	the disk is full                                 a follower with space
//	the disk is slow: see runComparison              a follower with which changes take a quarter
//	a client reaches a follower, but not this one    that follower
//
// Without a better server, the leadership stays. If it comes back, it stays ever longer, unless
// clients get nothing at all: see transfers.
type steering struct {
	claims chan claim
	// firstClaims has when the present claims of a copyset began. Only runSteering uses it.
	firstClaims map[backend.CopysetID]firstClaim
	// slow: the disk is much slower than those of others.
	slow atomic.Bool
}

// claim is a follower that wants to lead a copyset.
type claim struct {
	id       backend.CopysetID
	follower backend.ServerID
}

type firstClaim struct {
	term uint64
	at   time.Time
}

func (st *steering) init() {
	st.claims = make(chan claim, maxClaims)
	st.firstClaims = make(map[backend.CopysetID]firstClaim)
}

// repeated notes a claim, and says whether its client has been waiting for this leader since an earlier one.
func (st *steering) repeated(id backend.CopysetID, term uint64, now time.Time) bool {
	first := st.firstClaims[id]
	if first.term != term || now.Sub(first.at) > claimGap {
		st.firstClaims[id] = firstClaim{term, now}
		return false
	}
	return now.Sub(first.at) >= claimAgain
}

// claimed is copyset.Options.Claimed.
func (st *steering) claimed(id backend.CopysetID, follower backend.ServerID) {
	select {
	case st.claims <- claim{id, follower}:
	default: // the client asks again
	}
}

// mayClaim returns an error if this server should not lead. Only claims of its own need that: to is
// whom a client wants to lead.
func (s *Server) mayClaim(to backend.ServerID) error {
	switch {
	case to != s.ID():
		return nil
	case s.space.full.Load(), s.watch.unhealthy.Load(), s.draining.Load():
		return fmt.Errorf("%w: %v should not lead now: %s", backend.ErrBusy, to, s.trouble.String())
	}
	return nil
}

// runSteering looks at the copysets that are led here regularly.
func (s *Server) runSteering() {
	var tr transfers
	tr.init()
	tr.forgets = true
	defer tr.tasks.Wait()
	var awake uptime
	for due := beat.Next(steerEvery); ; {
		select {
		case <-s.life.Done():
			return
		case c := <-s.steering.claims:
			s.yield(&tr, c)
			continue
		case <-due:
			due = beat.Next(steerEvery) // before the work: after a long round, awake must not see a gap
		}
		awake.tick(time.Now())
		needs := s.inNeed(&awake)
		if !s.watch.unhealthy.Load() && !s.draining.Load() { // else the watchdog, or Drain, transfers all
			s.steer(&tr, needs)
		}
	}
}

// need is a copyset that another server may serve better.
type need struct {
	ledCopyset
	why reason
	// stuck is for how long no change has got through.
	stuck time.Duration
}

// reason is why another server should lead.
type reason uint8

const (
	reasonStuck reason = iota + 1
	reasonFull
	reasonSlow
)

var reasonTexts = map[reason]string{
	reasonStuck: "no change gets through", reasonFull: "the disk is full", reasonSlow: "the disk is slow",
}

// inNeed lists the copysets that another server should lead if it can, and reports those that are
// stuck.
func (s *Server) inNeed(awake *uptime) []need {
	full, slow := s.space.full.Load(), s.steering.slow.Load()
	var needs []need
	var stuck []string
	for _, led := range s.leaders.ledBy(s.ID()) {
		since := awake.during(stuckFor(s.replicas.get(led.id)))
		if since >= 2*stuckAfter && !s.space.isCramped(led.id) { // else the full ones report it
			stuck = append(stuck, led.id.String())
		}
		switch {
		case since >= stuckAfter:
			needs = append(needs, need{led, reasonStuck, since})
		case full:
			needs = append(needs, need{led, reasonFull, since})
		case slow:
			needs = append(needs, need{led, reasonSlow, since})
		}
	}
	what := ""
	if len(stuck) > 0 {
		what = "no write gets through in " + strings.Join(stuck, ", ")
	}
	s.trouble.Set(troubleProgress, what)
	return needs
}

// stuckFor returns copyset.Replica.Stuck, which test replicas do not have.
func stuckFor(r replica) time.Duration {
	if r, ok := r.(interface{ Stuck() time.Duration }); ok {
		return r.Stuck()
	}
	return 0
}

// steer transfers the copysets that another server can serve better.
func (s *Server) steer(tr *transfers, needs []need) {
	now := time.Now()
	for _, n := range needs {
		if r := s.replicas.get(n.id); r != nil && n.stuck >= standstill {
			tr.hurry(n.id, r.Status().Applied, now)
		}
	}
	needs = slices.DeleteFunc(needs, func(n need) bool { return !tr.due(n.id, n.term, now) })
	if len(needs) == 0 {
		return
	}
	var ids []backend.CopysetID
	for _, n := range needs {
		ids = append(ids, n.id)
	}
	known := s.askConditions(ids)
	self := condition{known: true, sync: s.syncTime(), full: s.space.full.Load()}
	for _, n := range needs {
		r := s.replicas.get(n.id)
		if r == nil {
			continue
		}
		others := make(map[backend.ServerID]condition)
		for _, v := range r.Status().Voters {
			if v != s.ID() {
				others[v] = known[v]
			}
		}
		if to := betterLeader(n, self, others); to != 0 && tr.start(s, transferOrder{n.ledCopyset, to, n.why == reasonStuck}) {
			s.log.Warn("another server shall lead", "copyset", uint32(n.id), "to", uint32(to), "because", reasonTexts[n.why])
		}
	}
}

// yield transfers a copyset to a follower that has asked for it. Where no change gets through either,
// the client may be able to reach this server, and steer decides.
func (s *Server) yield(tr *transfers, c claim) {
	leader, term := s.leaders.route(c.id)
	r := s.replicas.get(c.id)
	if leader != s.ID() || r == nil {
		return
	}
	if stuckFor(r) > stuckAfter/2 {
		return
	}
	if now := time.Now(); s.steering.repeated(c.id, term, now) {
		tr.hurry(c.id, r.Status().Applied, now)
	}
	if tr.start(s, transferOrder{ledCopyset{c.id, term}, c.follower, false}) {
		s.log.Warn("another server shall lead", "copyset", uint32(c.id), "to", uint32(c.follower), "because", "a client does not reach this one")
	}
}

// askConditions asks the other voters of some copysets how they are.
func (s *Server) askConditions(copysets []backend.CopysetID) map[backend.ServerID]condition {
	var mu sync.Mutex // guards known
	known := make(map[backend.ServerID]condition)
	ctx, cancel := context.WithTimeout(s.life, briefTimeout)
	defer cancel()
	var asking sync.WaitGroup
	asked := []backend.ServerID{s.ID()}
	for _, id := range copysets {
		r := s.replicas.get(id)
		if r == nil {
			continue
		}
		for _, v := range r.Status().Voters {
			if slices.Contains(asked, v) {
				continue
			}
			asked = append(asked, v)
			asking.Go(func() {
				c := s.peers.condition(ctx, v)
				mu.Lock()
				defer mu.Unlock()
				known[v] = c
			})
		}
	}
	asking.Wait()
	return known
}

// condition is how well a server could lead.
type condition struct {
	known bool // it has answered
	// sync is how long its syncs take, 0 if it does not say.
	sync         time.Duration
	full, unwell bool
	// free is the free space of its disk.
	free int64
	// digests: it knows entries that ask for digests.
	digests bool
	// snapshots: it knows those of volumes.
	snapshots bool
	// reverts: it knows entries that revert chunks.
	reverts bool
}

// condition asks a chunkserver how it is.
func (p *peers) condition(ctx context.Context, server backend.ServerID) condition {
	client, err := p.client(server)
	if err != nil {
		return condition{}
	}
	st, err := client.GetServerStatus(ctx, &pb.GetServerStatusRequest{Brief: true})
	if err != nil {
		return condition{}
	}
	c := condition{known: true, sync: time.Duration(st.GetSyncNs()), full: st.GetFull(), unwell: st.GetDraining() || st.GetUnwell()}
	c.digests, c.snapshots, c.reverts = st.GetDigests(), st.GetSnapshots(), st.GetReverts()
	c.free = st.GetFreeBytes()
	if c.sync == 0 { // an older server only describes what is wrong
		c.unwell = c.unwell || st.GetTrouble() != ""
	}
	return c
}

// betterLeader returns the follower that should lead instead of self, 0 for none.
func betterLeader(n need, self condition, others map[backend.ServerID]condition) backend.ServerID {
	now := changeTime(self, others, 0)
	best, bestTime := backend.ServerID(0), time.Duration(0)
	for id, c := range others {
		if !c.known || c.unwell || c.full {
			continue
		}
		after := changeTime(self, others, id)
		switch {
		case n.why == reasonStuck && (after > stuckAfter/2 || busyChanges*after > n.stuck && muchFaster*after > now):
			continue // it would be stuck, too
		case n.why == reasonSlow && (c.sync == 0 || muchFaster*after > now):
			continue
		}
		if best == 0 || after < bestTime || after == bestTime && id < best {
			best, bestTime = id, after
		}
	}
	return best
}

// changeTime estimates how long a change takes if a server leads, 0 for self: until it is on the disk
// of the leader, and of as many others as make a majority.
func changeTime(self condition, others map[backend.ServerID]condition, leader backend.ServerID) time.Duration {
	const never = time.Hour
	lead := self.sync
	var syncs []time.Duration
	for id, c := range others {
		switch {
		case id == leader:
			lead = c.sync
		case !c.known:
			syncs = append(syncs, never)
		default:
			syncs = append(syncs, c.sync)
		}
	}
	if leader != 0 {
		syncs = append(syncs, self.sync)
	}
	slices.Sort(syncs)
	if need := (len(others) + 1) / 2; need > 0 {
		return max(lead, syncs[need-1])
	}
	return lead
}

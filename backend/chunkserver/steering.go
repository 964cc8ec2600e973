package chunkserver

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/chunkserver/internal/leadership"
	"github.com/opencurve/curve-nbd/backend/internal/stall"
	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// steerEvery is the time between two rounds of the steering loop.
const steerEvery = 100 * time.Millisecond

// steering is the one loop that moves leaderships away from this server. Each round checks the disk, gathers
// what package leadership needs to know, and starts the transfers that it decides on.
type steering struct {
	*core
	space *spaceGuard
	watch *watchdog

	// wake has a token when the next round should start now.
	wake chan struct{}

	// mu guards claims, which has the follower that has asked for each copyset since the last round.
	mu     sync.Mutex
	claims map[backend.CopysetID]backend.ServerID

	// Only the loop uses the remaining fields.
	detector  timing.Awake
	histories map[backend.CopysetID]*steered
	transfers transfers
}

// steered is what the loop remembers of a copyset until the health of the disk changes.
type steered struct {
	backoff     leadership.Backoff
	sharedStall bool
	// triedTerm is the term in which the last transfer began.
	triedTerm uint64
}

// candidate is a leadership that another server may serve better, and that is allowed to move now.
type candidate struct {
	ledCopyset
	replica replica
	state   leadership.Copyset
	why     leadership.Reason
}

func (s *steering) init() {
	s.wake = make(chan struct{}, 1)
	s.claims = make(map[backend.CopysetID]backend.ServerID)
	s.histories = make(map[backend.CopysetID]*steered)
	s.transfers.init()
}

func (s *steering) steerNow() { await.Wake(s.wake) }

// claimed is copyset.Options.Claimed.
func (s *steering) claimed(id backend.CopysetID, follower backend.ServerID) {
	s.mu.Lock()
	s.claims[id] = follower
	s.mu.Unlock()
	s.steerNow()
}

func (s *steering) takeClaims() map[backend.CopysetID]backend.ServerID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.claims) == 0 {
		return nil
	}
	claims := maps.Clone(s.claims)
	clear(s.claims)
	return claims
}

func (s *steering) history(id backend.CopysetID) *steered {
	if s.histories[id] == nil {
		s.histories[id] = &steered{}
	}
	return s.histories[id]
}

// mayClaim returns an error if this server should not lead. Only claims of its own need that: to is
// whom a client wants to lead.
func (s *steering) mayClaim(to backend.ServerID) error {
	switch {
	case to != s.id():
		return nil
	case s.space.full.Load(), s.watch.unhealthy.Load(), s.draining.Load():
		return fmt.Errorf("%w: %v should not lead now: %s", backend.ErrBusy, to, s.trouble.String())
	}
	return nil
}

func (s *steering) run() {
	defer s.transfers.tasks.Wait()
	for due := beat.Next(steerEvery); ; {
		select {
		case <-s.life.Done():
			return
		case <-s.wake:
		case <-due:
			due = beat.Next(steerEvery) // before the work, so that the detector sees no gap after a long round
		}
		now := time.Now()
		s.detector.Tick(now, stall.Gap)
		hung, changed := s.watch.checkDisk(&s.detector, now)
		if changed {
			clear(s.histories) // no earlier wait may keep a leadership on a disk that has just begun to hang
		}
		self := leadership.Leader{
			Sync: s.watch.syncTime(), Unhealthy: s.watch.unhealthy.Load(), Stall: hung,
			// Idle followers see a stall only with their probes, up to probeEvery later.
			FreshStall: hung > 0 && hung < s.opts.StallLimit+probeEvery/2,
			Full:       s.space.full.Load(), Slow: s.watch.slow.Load(), Draining: s.draining.Load(),
		}
		if candidates := s.findCandidates(self, now); len(candidates) > 0 {
			s.steer(self, candidates)
		}
	}
}

// findCandidates looks at the copysets that are led here, and reports the stuck ones as trouble.
func (s *steering) findCandidates(self leadership.Leader, now time.Time) []candidate {
	claims := s.takeClaims()
	var candidates []candidate
	var stuck []string
	for _, led := range s.leaders.ledBy(s.id()) {
		r := s.replicas.get(led.id)
		if r == nil {
			continue
		}
		h := s.history(led.id)
		state := leadership.Copyset{
			Stuck: s.detector.Observed(stuckFor(r)), Claimant: claims[led.id], TransferFailed: h.triedTerm == led.term, SharedStall: h.sharedStall,
		}
		if state.Stuck >= 2*leadership.StuckAfter && !s.space.isCramped(led.id) { // else the full ones report it
			stuck = append(stuck, led.id.String())
		}
		why := leadership.Why(self, state)
		if why == leadership.None {
			continue
		}
		h.backoff.Observe(why, state, r.Status(), now)
		if h.backoff.Due(now) && s.transfers.possible(led) {
			candidates = append(candidates, candidate{led, r, state, why})
		}
	}
	what := ""
	if len(stuck) > 0 {
		slices.Sort(stuck)
		what = "no write gets through in " + strings.Join(stuck, ", ")
	}
	s.trouble.Report(troubleProgress, ownProblem(problem.WritesStuck, "%s", what))
	return candidates
}

// stuckFor returns copyset.Replica.Stuck, which test replicas do not have.
func stuckFor(r replica) time.Duration {
	if r, ok := r.(interface{ Stuck() time.Duration }); ok {
		return r.Stuck()
	}
	return 0
}

// steer asks the followers of the candidates how they are, and carries out the decisions.
func (s *steering) steer(self leadership.Leader, candidates []candidate) {
	var ask []backend.CopysetID
	for _, c := range candidates {
		if c.why != leadership.Claimed {
			ask = append(ask, c.id)
		}
	}
	known := s.askConditions(ask)
	for _, c := range candidates {
		status := c.replica.Status()
		followers := make(map[backend.ServerID]leadership.Follower)
		for _, id := range status.Voters {
			if f := known[id]; id != s.id() {
				followers[id] = leadership.Follower{Answered: f.known, Sync: f.sync, Full: f.full, Unwell: f.unwell}
			}
		}
		d, h := leadership.Decide(self, c.state, followers), s.history(c.id)
		if h.sharedStall = d.SharedStall; !d.Transfer {
			continue
		}
		h.backoff.Transferred(status.Applied, time.Now())
		h.triedTerm = c.term
		s.log.Warn("another server shall lead", "copyset", uint32(c.id), "to", uint32(d.To), "because", c.why.String())
		s.transfers.start(s, c.replica, c.ledCopyset, d)
	}
}

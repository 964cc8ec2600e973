package chunkserver

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/copyset"
	"github.com/opencurve/curve-nbd/storage/raft/leadership"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// steerEvery is the time between two reports of the server's health to the replicas that lead.
const steerEvery = 100 * time.Millisecond

// steering reports the server's health to the replicas that lead. Package leadership decides what follows from it.
type steering struct {
	*core
	space *spaceGuard
	watch *watchdog
	// wake has a token when the next round should start now.
	wake chan struct{}
}

func (s *steering) steerNow() { waits.Wake(s.wake) }

// mayClaim returns an error if a client asks for this server to lead (to is its id), but it is full, unhealthy or
// draining.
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
	var awake timing.Awake
	for due, changes := waits.NextBeat(steerEvery), 0; ; {
		select {
		case <-s.life.Done():
			return
		case <-s.wake:
		case <-due:
			due = waits.NextBeat(steerEvery)
		}
		now := time.Now()
		awake.Tick(now, raftnode.StallGap)
		hung, changed := s.watch.checkDisk(&awake, now)
		if changed {
			changes++
		}
		s.tellLeaders(&awake, leadership.Health{
			Sync: s.watch.syncTime(), Unhealthy: s.watch.unhealthy.Load(), Changes: changes, Stall: hung,
			// Idle followers see a stall only with their probes, up to probeEvery later.
			FreshStall: hung > 0 && hung < s.opts.StallLimit+probeEvery/2,
			Full:       s.space.full.Load(), Slow: s.watch.slow.Load(), Draining: s.draining.Load(),
		})
	}
}

// tellLeaders reports to the replicas that lead, and lists the stuck ones as trouble.
func (s *steering) tellLeaders(awake *timing.Awake, health leadership.Health) {
	var stuck []string
	ask := s.askOnce()
	for _, id := range s.leaders.ledBy(s.id()) {
		if r, ok := s.replicas.get(id).(*copyset.Replica); ok {
			health.Stuck = awake.Observed(r.Stuck())
			raftnode.Of(r).Review(raftnode.Report{Health: health, Ask: ask})
			if health.Stuck >= 2*s.times.Stall && !s.space.lacksSpace(id) { // else the full ones report it
				stuck = append(stuck, id.String())
			}
		}
	}
	what := ""
	if len(stuck) > 0 {
		slices.Sort(stuck)
		what = "no write gets through in " + strings.Join(stuck, ", ")
	}
	s.trouble.Report(troubleProgress, ownProblem(problem.WritesStuck, "%s", what))
}

// askOnce returns a function that asks a server for its health, only once for all copysets of a round.
func (s *steering) askOnce() func(backend.ServerID) leadership.Follower {
	type question struct {
		answered chan struct{}
		condition
	}
	var questions sync.Map
	return func(id backend.ServerID) leadership.Follower {
		found, asked := questions.LoadOrStore(id, &question{answered: make(chan struct{})})
		c := found.(*question)
		if !asked {
			ctx, cancel := context.WithTimeout(s.life, s.times.Ask)
			defer cancel()
			c.condition = s.peers.condition(ctx, id)
			close(c.answered)
		}
		<-c.answered
		return leadership.Follower{Answered: c.known, Sync: c.sync, Full: c.full, Unhealthy: c.unhealthy}
	}
}

// runRescue tells the followers whether their damaged data waits for a peer that is cut off from the leader.
func (s *steering) runRescue() {
	s.repeat(s.times.Transfer, func() {
		for id, one := range s.replicas.each {
			if r, ok := one.(*copyset.Replica); ok && raftnode.Of(r).Rescue(s.awaitsStrandedPeer(id, r)) && s.mayClaim(s.id()) == nil {
				err := r.TransferLeadership(s.life, s.id())
				s.log.Warn("damaged data waits for a peer that the leader does not reach: claiming the leadership", "copyset", uint32(id), "err", err)
			}
		}
	})
}

// awaitsStrandedPeer says whether a follower's damaged data waits for a peer that answers, but knows no leader.
func (s *steering) awaitsStrandedPeer(id backend.CopysetID, follower *copyset.Replica) bool {
	if leader, _ := s.leaders.route(id); leader == 0 || leader == s.id() {
		return false
	}
	return slices.ContainsFunc(follower.AwaitedPeers(), func(peer backend.ServerID) bool {
		ctx, cancel := context.WithTimeout(s.life, s.times.Ask)
		defer cancel()
		there, has := s.peers.replicaStatus(ctx, peer, id)
		return has && there.Leader == 0 && (there.State == backend.ReplicaOK || there.State == backend.ReplicaCatchingUp)
	})
}

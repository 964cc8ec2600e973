package chunkserver

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// majorityEvery is the time between two questions to the followers whether they have space.
const majorityEvery = 500 * time.Millisecond

// runMajorityGuard finds the copysets that are led here and depend on a full follower. They refuse
// changes as if this disk were full. A follower stores what it is sent: once its reserve is used up, no
// majority could agree on anything, not even on freeing space or on moving a replica.
func (s *Server) runMajorityGuard() {
	refuses := false
	s.repeat(majorityEvery, func() {
		if refuses || s.raftLog.Idle() < logIdle { // else nothing is sent to the followers
			cramped := s.findCramped()
			s.space.cramped.Store(&cramped)
			refuses = len(cramped) > 0
		}
	})
}

func (s *Server) findCramped() map[backend.CopysetID]bool {
	var ids []backend.CopysetID
	for _, led := range s.leaders.ledBy(s.ID()) {
		ids = append(ids, led.id)
	}
	known := s.askConditions(ids)
	known[s.ID()] = condition{known: true} // checkSpace knows better
	cramped := map[backend.CopysetID]bool{}
	for _, id := range ids {
		if r := s.replicas.get(id); r != nil && isCramped(r.Status().Voters, known, s.space.isCramped(id)) {
			cramped[id] = true
		}
	}
	return cramped
}

// isCramped says whether no majority has space. Silence alone neither begins nor ends that.
func isCramped(voters []backend.ServerID, known map[backend.ServerID]condition, was bool) bool {
	roomy, full := 0, was
	for _, id := range voters {
		if c := known[id]; c.full {
			full = true
		} else if c.known {
			roomy++
		}
	}
	return full && 2*roomy <= len(voters)
}

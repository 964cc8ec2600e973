package chunkserver

import (
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset"
)

// A repair copies blocks only from a peer that has applied as much as the damaged replica. If the only good copy is on
// a peer that the leader cannot reach, that peer never gets so far. A follower that waits for such a peer, and does
// reach it, therefore claims the leadership. The peer then catches up from it, and the repairs go on.

const (
	// rescueEvery is the time between two looks at the awaited peers. A peer must be without a leader in two of them
	// in a row, so that an ordinary election does not count.
	rescueEvery = 2 * time.Second
	// rescueAgain is the least time between two claims for one copyset, in case that the new leader does not help.
	rescueAgain = 20 * time.Second
)

// runRescue claims the leaderships of copysets whose damaged data waits for a peer that is cut off from the leader.
func (s *steering) runRescue() {
	var strandedBefore []backend.CopysetID
	claimedAt := map[backend.CopysetID]time.Time{}
	s.repeat(rescueEvery, func() {
		var stranded []backend.CopysetID
		for id, r := range s.replicas.each {
			if time.Since(claimedAt[id]) < rescueAgain || !s.awaitsStrandedPeer(id, r) {
				continue
			}
			stranded = append(stranded, id)
			if slices.Contains(strandedBefore, id) && s.claimFor(id, r) {
				claimedAt[id] = time.Now()
			}
		}
		strandedBefore = stranded
	})
}

// awaitsStrandedPeer says whether a follower's damaged data waits for a peer that answers, but knows no leader.
func (s *steering) awaitsStrandedPeer(id backend.CopysetID, r replica) bool {
	follower, ok := r.(*copyset.Replica)
	if leader, _ := s.leaders.route(id); !ok || leader == 0 || leader == s.id() {
		return false
	}
	return slices.ContainsFunc(follower.AwaitedPeers(), func(peer backend.ServerID) bool {
		ctx, cancel := context.WithTimeout(s.life, askTimeout)
		defer cancel()
		there, has := s.peers.replicaStatus(ctx, peer, id)
		return has && there.Leader == 0 && (there.State == backend.ReplicaOK || there.State == backend.ReplicaCatchingUp)
	})
}

// claimFor asks for the leadership of a copyset, and says whether this server has it.
func (s *steering) claimFor(id backend.CopysetID, r replica) bool {
	err := s.mayClaim(s.id())
	if err == nil {
		err = r.TransferLeadership(s.life, s.id())
	}
	s.log.Warn("damaged data waits for a peer that the leader does not reach: claiming the leadership", "copyset", uint32(id), "err", err)
	return err == nil
}

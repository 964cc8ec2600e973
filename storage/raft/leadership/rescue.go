package leadership

import "time"

// rescue is the state of a follower whose damaged data waits for a peer.
//
// A repair copies blocks only from a peer that has applied as much as the damaged replica. If the only good copy is on
// a peer that the leader cannot reach, that peer never gets so far. A follower that waits for such a peer, and does
// reach it, therefore claims the leadership. The peer then catches up from it, and the repairs go on.
type rescue struct {
	// looks counts the consecutive calls of Rescue that found the peer without a leader.
	looks int
	// won is when a claim last succeeded.
	won time.Time
}

func (r *rescue) elected(now time.Time) {
	if r.looks > 1 {
		*r = rescue{won: now}
	}
}

// Rescue takes whether this follower waits for a peer that knows no leader, and says whether it should claim the
// leadership. Call it once in Times.Transfer, which is longer than an ordinary election takes. After a successful
// claim, it makes no other for ten such intervals, in case the new leader does not help.
func (m *Machine) Rescue(now time.Time, peerIsLeaderless bool) (claim bool) {
	r := &m.rescue
	r.looks++
	if !peerIsLeaderless || now.Sub(r.won) < 10*m.Times.Transfer {
		r.looks = 0
	}
	return r.looks > 1
}

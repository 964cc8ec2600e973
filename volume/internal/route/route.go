package route

import (
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// routeState is what is known of a copyset's leader.
//
//	idle       ─► searching  an operation needs a leader
//	idle       ─► known      a leader is reported
//	searching  ─► known      likewise
//	searching  ─► probing    the leader that failed is reported again
//	probing    ─► known      it answers, or a newer leader is reported
//	known      ─► suspect    it does not answer for a try timeout, or there is an election
//	probing    ─► suspect    it does not answer for a try timeout
//	suspect    ─► known      it answers, or a newer leader is reported
//	all others ─► searching  the leader refuses, is lost or steps down
type routeState uint8

const (
	// routeIdle: no leader is known, and none is needed.
	routeIdle routeState = iota
	// routeSearching: no leader is known; all peers are asked, operations wait.
	routeSearching
	// routeProbing: the leader has refused or was lost, but servers report that it still
	// leads. One operation tries it, the others wait.
	routeProbing
	// routeKnown: operations go to the leader.
	routeKnown
	// routeSuspect: operations go to the leader, but it does not answer, or there is an
	// election. All peers are asked who leads.
	routeSuspect

	routeStates
)

var routeNames = [routeStates]string{"idle", "searching", "probing", "known", "suspect"}

func (s routeState) String() string { return routeNames[s] }

// routeMoves are the allowed changes of state. From known to known is a change
// of leader.
var routeMoves = [routeStates][routeStates]bool{
	routeIdle:      {routeSearching: true, routeKnown: true},
	routeSearching: {routeKnown: true, routeProbing: true},
	routeProbing:   {routeKnown: true, routeSuspect: true, routeSearching: true},
	routeKnown:     {routeKnown: true, routeSuspect: true, routeSearching: true},
	routeSuspect:   {routeKnown: true, routeSearching: true},
}

const (
	// handOverGrace is how long the old leader may still answer its operations in flight, once a new leader is known.
	// Then they are cancelled and sent to the new one. An old leader that is alive answers sooner.
	handOverGrace = 20 * time.Millisecond
	// A leader that failed is tried again in the same term: at once, then after a pause that
	// doubles from firstPause to lastPause, or to lastPauseUnreachable.
	firstPause           = 2 * time.Millisecond
	lastPause            = 50 * time.Millisecond
	lastPauseUnreachable = 250 * time.Millisecond
)

// route is the state machine of one copyset's leader. It only decides; copyset.sweep acts.
// The newest term wins. Within a term, the leader that was reported first wins, until it
// refuses or is lost.
type route struct {
	state  routeState
	leader backend.ServerID
	// term is the newest that had a leader.
	term uint64
	// version counts the changes of leader. Answers to operations that were sent under an
	// older version say nothing about this leader.
	version uint64
	// cancelOld is when to cancel operations that were sent under older versions.
	cancelOld time.Time
	// failures counts the leader's failures in this term since its last answer. next is a leader that was reported
	// during the pause after a failure, and resume is when that pause ends.
	failures int
	resume   time.Time
	next     backend.ServerID

	// illegal is called for a change that routeMoves does not allow.
	illegal func(from, to routeState)
}

func (r *route) move(to routeState) {
	if !routeMoves[r.state][to] {
		r.illegal(r.state, to)
	}
	r.state = to
}

// open says whether operations may be sent as they come.
func (r *route) open() bool { return r.state == routeKnown || r.state == routeSuspect }

// leaderless says whether operations wait for a leader.
func (r *route) leaderless() bool { return r.state == routeSearching }

// wanted is called while there are operations.
func (r *route) wanted() {
	if r.state == routeIdle {
		r.move(routeSearching)
	}
}

// leaderIs is called for every report of a leader, 0 for none. It returns whether the leader
// has changed.
func (r *route) leaderIs(leader backend.ServerID, term uint64, now time.Time) bool {
	switch {
	case term < r.term:
		return false
	case leader == 0:
		r.steppedDown(term)
		return false
	case term > r.term:
		r.failures, r.resume, r.next = 0, time.Time{}, 0
		return r.setLeader(leader, term, now)
	case r.state == routeIdle:
		return r.setLeader(leader, term, now)
	case r.state != routeSearching:
		return false // nothing new, as a term has one leader
	case now.Before(r.resume):
		r.next = leader
		return false
	}
	return r.setLeader(leader, term, now)
}

// steppedDown handles a report without a leader: either the present term has no leader any more, or a newer term has
// none yet. In the second case the present leader may still win the election.
func (r *route) steppedDown(term uint64) {
	switch {
	case r.state == routeIdle || r.state == routeSearching:
	case term == r.term:
		r.next = 0
		r.move(routeSearching)
	case r.state == routeKnown:
		r.move(routeSuspect)
	}
}

func (r *route) setLeader(leader backend.ServerID, term uint64, now time.Time) bool {
	changed := leader != r.leader || term != r.term
	if changed || r.failures > 0 {
		r.version++
		r.cancelOld = now
		if r.state == routeKnown || r.state == routeSearching && r.failures == 0 {
			r.cancelOld = now.Add(handOverGrace)
		}
	}
	r.leader, r.term, r.next = leader, term, 0
	if r.failures > 0 {
		r.move(routeProbing)
	} else {
		r.move(routeKnown)
	}
	return changed
}

// tick makes next the leader once the pause is over.
func (r *route) tick(now time.Time) bool {
	if r.state != routeSearching || r.next == 0 || now.Before(r.resume) {
		return false
	}
	return r.setLeader(r.next, r.term, now)
}

// refused notes that the leader has answered that it does not lead.
func (r *route) refused(now time.Time) { r.leaderFailed(now, lastPause) }

// unreachable notes that the leader cannot be reached.
func (r *route) unreachable(now time.Time) { r.leaderFailed(now, lastPauseUnreachable) }

func (r *route) leaderFailed(now time.Time, longest time.Duration) {
	if r.state == routeIdle || r.state == routeSearching {
		return
	}
	r.failures++
	r.resume, r.next = now, 0
	if r.failures > 1 {
		r.resume = now.Add(timing.Backoff{First: firstPause, Last: longest}.At(r.failures - 2))
	}
	r.move(routeSearching)
}

// answered notes that the leader has served an operation that was sent under this version.
func (r *route) answered() {
	r.failures = 0
	if r.state == routeProbing || r.state == routeSuspect {
		r.move(routeKnown)
	}
}

// silent notes that the leader has not answered for a try timeout. A leader that is being probed then gets all
// operations, because it has at least not refused again.
func (r *route) silent() {
	if r.state == routeKnown || r.state == routeProbing {
		r.move(routeSuspect)
	}
}

func (r *route) String() string {
	if r.leader == 0 {
		return r.state.String()
	}
	return fmt.Sprintf("%v chunkserver %d term %d", r.state, uint32(r.leader), r.term)
}

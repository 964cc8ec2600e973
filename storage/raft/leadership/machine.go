package leadership

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// Step is what a member does next. The last three escalate: each is taken if the one before has failed.
type Step uint8

const (
	// Stay ends a move, or begins none.
	Stay Step = iota
	// Ask asks the followers' servers for their health, and Probe sends them a heartbeat. Call Heard next.
	Ask
	Probe
	// Transfer waits until a follower has the whole log, and makes it campaign. Call Tried after this step and the following ones.
	Transfer
	// Force stops acting as the leader, and makes a follower campaign whatever its log has. It needs neither raft nor the disk.
	Force
	// Abdicate leaves the term, so that an ordinary election follows if none of the followers has won.
	Abdicate
)

// Action is a step with its arguments.
type Action struct {
	Step Step
	Why  Reason
	// To is the next leader, or 0 for any follower.
	To      backend.ServerID
	Timeout time.Duration
}

// Machine belongs to one member of one group, and outlasts its terms. It is for one goroutine at a time.
type Machine struct {
	Times timing.Raft

	term term
	move move
	// backoff is the back-off between moves. It keeps a leadership from circling: if all servers are bad, the leadership
	// comes back, and this member must then serve.
	backoff streak
	// applied is the last applied entry at the last move.
	applied uint64
	// failedMoves counts the recent moves for Unready or Stranded. Each gives the next term twice the time, so that one
	// member succeeds even if all are slow.
	failedMoves streak
	// sharedStall says that the followers' disks stalled too, as they do on shared storage. The leadership then also
	// stays here after the stall. It is reset when Health.Changes exceeds changes.
	sharedStall bool
	changes     int
	rescue      rescue
}

// term is what is remembered of one leadership.
type term struct {
	number uint64
	// tried is when the last move began, and firstClaim when the present run of claims did.
	began, tried, firstClaim time.Time
	applying, committing     progress
	// givenUp is set by the first Force, and prevents further moves in this term. A hung raft does not notice the newer
	// term, and goes on saying that it leads.
	givenUp bool
}

// move is the attempt under way, if its Step is not Stay.
type move struct {
	Action
	facts Facts
	// candidates are the followers that are still to be forced, if the transfer fails.
	candidates []backend.ServerID
}

// Review returns the first step of a move, or Stay. Call it regularly while the member leads.
func (m *Machine) Review(now time.Time, f Facts) Action {
	if m.move.Step != Stay || f.Term < m.term.number {
		return Action{}
	}
	if f.Term != m.term.number {
		m.term = term{number: f.Term, began: now}
		m.rescue.elected(now)
	}
	if f.Changes > m.changes { // an earlier back-off must not keep a leadership on a disk that has just begun to hang
		m.changes, m.backoff, m.sharedStall = f.Changes, streak{}, false
	}
	m.term.applying.note(now, f.Applied, !f.Serves && f.Applied < f.Commit, m.failedMoves)
	m.term.committing.note(now, f.Commit, !(f.Serves && f.Compares) && f.Commit < f.Last, m.failedMoves)
	why := m.why(now, f)
	if why == None || len(f.Others) == 0 || m.term.givenUp || !m.due(now, why, f) {
		return Action{}
	}
	m.move = move{Action: Action{Why: why}, facts: f}
	switch first := reasons[why].first; {
	case first == Probe:
		return m.next(Probe, 0, m.Times.Step)
	case first == Ask && f.Compares:
		return m.next(Ask, 0, m.Times.Ask)
	case why == Claimed:
		return m.begin(now, f.Claimant)
	}
	return m.begin(now, 0)
}

func (m *Machine) why(now time.Time, f Facts) Reason {
	t := &m.Times
	switch {
	case f.Broken:
		return Broken
	case slices.Contains(f.Others, f.Claimant) && f.Serves && now.Sub(m.term.began) >= t.LeastTerm && f.Stuck <= t.Stall/2:
		return Claimed // a stuck leader is silent even for clients that reach it
	case f.Unhealthy && (f.Stall > 0 || !m.sharedStall):
		return Hung
	case f.Unhealthy, f.Draining:
		return None
	case f.Leaseless > t.Unserved:
		return Leaseless
	case m.term.applying.overdue(now, t.Unready):
		return Unready
	case m.term.committing.overdue(now, t.Stranded):
		return Stranded
	case f.Stuck >= t.Stall:
		return Stuck
	case f.Leaving:
		return Leaving
	case f.Full:
		return Full
	case f.Slow:
		return Slow
	}
	return None
}

// Heard takes the answers of all other voters to Ask or Probe. Without a better server, the leadership stays.
func (m *Machine) Heard(now time.Time, followers map[backend.ServerID]Follower) Action {
	f := m.move.facts
	answered := slices.DeleteFunc(slices.Clone(f.Others), func(id backend.ServerID) bool { return !followers[id].Answered })
	switch why := m.move.Why; why {
	case Hung:
		m.sharedStall = allStalled(followers, f.Stall)
		if !m.sharedStall && (!f.FreshStall || f.Stuck > 0) {
			return m.begin(now, 0)
		}
	case Stranded:
		// The followers that are silent here may reach those that answer, and be a quorum with them. If they are not, this
		// member is elected again, and has twice the time to bring a follower up to date.
		m.term.committing.since = now
		if len(answered) > 0 {
			m.begin(now, answered[m.term.committing.doublings%len(answered)])
			return m.Tried(false) // no follower has the whole log, so no transfer can succeed
		}
	default:
		// The fault that blocks the changes, such as the loss of large packets, may block the question too.
		blind := why == Stuck && f.Stuck >= 2*m.Times.Stall && len(answered) == 0
		if to := betterLeader(why, f.Health, m.Times.Stall, followers); to != 0 || blind {
			return m.begin(now, to)
		}
	}
	return m.next(Stay, 0, 0)
}

// begin starts the escalation with a Transfer.
func (m *Machine) begin(now time.Time, to backend.ServerID) Action {
	// A transfer needs several round trips. The congested link that starves a client may let none finish in time.
	force := reasons[m.move.Why].force || m.move.Why == Claimed && !m.term.tried.IsZero()
	m.recordMove(now)
	if !force {
		return m.next(Transfer, to, m.Times.Transfer)
	}
	others := m.move.facts.Others
	first := max(slices.Index(others, to), 0)
	m.move.candidates = slices.Concat(others[first:], others[:first])
	return m.next(Transfer, to, m.Times.Ask)
}

// Tried takes the result of a Transfer, Force or Abdicate: whether the leader of a later term is known.
func (m *Machine) Tried(succeeded bool) Action {
	switch left := m.move.candidates; {
	case m.move.Step != Abdicate && !succeeded && len(left) > 0:
		m.term.givenUp, m.move.candidates = true, left[1:]
		return m.next(Force, left[0], m.Times.Ask)
	case m.move.Step == Force:
		return m.next(Abdicate, 0, 0)
	}
	return m.next(Stay, 0, 0)
}

func (m *Machine) next(step Step, to backend.ServerID, timeout time.Duration) Action {
	m.move.Action = Action{step, m.move.Why, to, timeout}
	return m.move.Action
}

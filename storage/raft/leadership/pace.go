package leadership

import (
	"time"

	"github.com/opencurve/curve-nbd/internal/timing"
)

// streak counts moves that have followed each other closely.
type streak struct {
	count int
	// last is when the last one began, and wait the back-off or timeout that it set.
	last time.Time
	wait time.Duration
}

// at returns the count, or 0 if the streak has ended. It ends after four waits, because a leadership that circles among
// three members is back by then.
func (s streak) at(now time.Time) int {
	if now.Sub(s.last) > 4*s.wait {
		return 0
	}
	return s.count
}

// progress knows since when an index has stood still although it should advance.
type progress struct {
	index     uint64
	since     time.Time
	doublings int
}

func (p *progress) note(now time.Time, index uint64, due bool, futile streak) {
	if !due {
		*p = progress{}
	} else if index != p.index || p.since.IsZero() {
		*p = progress{index, now, max(p.doublings, futile.at(now))}
	}
}

func (p progress) limit(first time.Duration) time.Duration {
	return timing.Backoff{First: first, Last: 1024 * first}.At(p.doublings)
}

func (p progress) overdue(now time.Time, first time.Duration) bool {
	return !p.since.IsZero() && now.Sub(p.since) >= p.limit(first)
}

// recordMove records a move that begins, so that later moves wait longer.
func (m *Machine) recordMove(now time.Time) {
	giveUp := func(p *progress, first time.Duration) {
		p.since, m.failedMoves = now, streak{p.doublings + 1, now, p.limit(first)}
	}
	m.term.tried = now
	switch m.move.Why {
	case Broken:
	case Unready:
		giveUp(&m.term.applying, m.Times.Unready)
	case Stranded:
		giveUp(&m.term.committing, m.Times.Stranded)
	default:
		n := m.backoff.at(now)
		m.backoff, m.applied = streak{n + 1, now, m.Times.Moves.At(n)}, m.move.facts.Applied
	}
}

// electionEntries is more than the entries that elections alone add to a log while a leadership circles once among
// three servers, including the changes that each has in flight.
const electionEntries = 20

// due says whether the back-off allows a move. The back-off ends early if clients get no answers here although the
// group has worked since its last move: the fault then comes and goes, and another leader helps. If the group has not
// worked, the back-off must grow, because a change may need more time than any leader has had so far.
func (m *Machine) due(now time.Time, why Reason, f Facts) bool {
	if reasons[why].atOnce {
		return now.Sub(m.term.tried) >= m.Times.Step
	}
	starved := why == Stuck && f.Stuck >= m.Times.Standstill || why == Claimed && m.claimedAgain(now)
	return now.Sub(m.backoff.last) >= m.backoff.wait || starved && f.Applied > m.applied+electionEntries
}

// claimedAgain notes a claim, and says whether its client has waited for this leader since an earlier one.
func (m *Machine) claimedAgain(now time.Time) bool {
	if now.Sub(m.term.firstClaim) > 10*m.Times.Stall {
		m.term.firstClaim = now
	}
	return now.Sub(m.term.firstClaim) >= m.Times.Unserved
}

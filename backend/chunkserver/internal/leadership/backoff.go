package leadership

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// minWait is the least time between two transfers of one copyset. It doubles with each transfer, up to
	// maxWait. If all servers have bad disks, the leadership comes back, and this server must serve meanwhile.
	// If all disks are slow, an election takes longer than minWait.
	minWait = 2 * time.Second
	maxWait = time.Minute
	// A copyset that has stayed for forgetFactor times its wait, after that wait, starts again from minWait.
	forgetFactor = 3
	// standstill is how long a copyset is stuck before its wait can end early. A server that is only busy
	// commits something in that time.
	standstill = 3 * time.Second
	// electionEntries is more than a leadership adds to a log on its way round three servers, with the changes
	// that each has in flight.
	electionEntries = 20
	// A claim between claimAgain and claimGap after the first one of a term comes from a client that still waits.
	claimAgain = 1500 * time.Millisecond
	claimGap   = 10 * time.Second
)

// Backoff spaces out the transfers of one copyset, whatever their reason. The zero value allows a transfer.
type Backoff struct {
	// next is when the next transfer is allowed, wait after the last one.
	next time.Time
	wait time.Duration
	// applied is the last applied entry at the last transfer.
	applied uint64
	// firstClaim is when the present run of claims began, in claimTerm.
	firstClaim time.Time
	claimTerm  uint64
}

// Due says whether a transfer is allowed.
func (b *Backoff) Due(now time.Time) bool { return !now.Before(b.next) }

// Transferred notes a transfer that begins. applied is the copyset's last applied entry.
func (b *Backoff) Transferred(applied uint64, now time.Time) {
	if now.Sub(b.next) > forgetFactor*b.wait {
		b.wait = 0
	}
	b.wait = min(max(minWait, 2*b.wait), maxWait)
	b.next, b.applied = now.Add(b.wait), applied
}

// Observe ends the wait early if clients get nothing here, and the copyset has worked since its last transfer.
// Then the fault comes and goes, and another leader helps. If the copyset has not worked, the wait must grow: a
// change may need longer than any leader has had.
func (b *Backoff) Observe(why Reason, c Copyset, status backend.ReplicaStatus, now time.Time) {
	starved := why == Stuck && c.Stuck >= standstill || why == Claimed && b.claimedAgain(status.Term, now)
	if starved && status.Applied > b.applied+electionEntries && !b.Due(now) {
		b.next = now
	}
}

// claimedAgain notes a claim, and says whether its client has waited for this leader since an earlier one.
func (b *Backoff) claimedAgain(term uint64, now time.Time) bool {
	if b.claimTerm != term || now.Sub(b.firstClaim) > claimGap {
		b.claimTerm, b.firstClaim = term, now
		return false
	}
	return now.Sub(b.firstClaim) >= claimAgain
}

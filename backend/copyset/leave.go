package copyset

import (
	"context"
	"time"
)

// A leader whose replica moves to another server hands over first. Its successor may fail to win, for example if only
// the old leader reaches a quorum. Each such try leaves the copyset without a leader for an election timeout, so a leader
// that is elected again serves for a while before the next one. That time doubles from leaveAgain to leaveAtLast.
const (
	leaveAgain  = 4 * time.Second
	leaveAtLast = time.Minute
)

// departure has a leader's tries to leave its copyset.
type departure struct {
	// term is that of the last try, 0 before the first and during the back-off.
	term    uint64
	backoff time.Duration
	next    time.Time
}

// leave transfers the leadership to any voter that keeps up, unless it is too early for another try. Caller holds mu.
func (m *membership) leave(ctx context.Context, l *leadership) error {
	d := &m.departure
	if d.term != 0 && d.term != l.Term {
		d.backoff = min(max(2*d.backoff, leaveAgain), leaveAtLast)
		d.term, d.next = 0, time.Now().Add(d.backoff)
	}
	if time.Now().Before(d.next) {
		return nil
	}
	d.term = l.Term
	return m.transfer(ctx, 0)
}

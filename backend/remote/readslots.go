package remote

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// readSlot is the part of a slot that only a read with data has.
type readSlot struct {
	// latency gets the time of the read. It is nil for other operations.
	latency *latency
	// began and deadline are by Chunks.now. deadline is 0 for none.
	began, deadline time.Duration
	overdue         bool
	// shared is the read's buffer if the server fills it directly. It is revoked once the slot has no operation.
	shared []byte
}

// beginReadLocked counts the read in a new slot, starts its timeout, and has the server fill its buffer if it can.
func (l *channel) beginReadLocked(e *slot) {
	op, reads, now := e.op, &l.s.reads, l.s.c.now()
	e.latency, e.began = reads.latency(op.Len), now
	e.latency.asked.store(now)
	reads.inFlight.Add(1)
	if l.memory != nil {
		if off, ok := l.memory.Share(op.Data); ok {
			pb.SetSharedAt(*e.frame, off)
			e.shared = op.Data
		}
	}
	if op.Timeout > 0 {
		e.deadline = now + op.Timeout
		l.checkByLocked(e.deadline, now)
	}
}

// endReadLocked undoes beginReadLocked for a slot that is about to be freed. over says that the server has replied, or
// has never got the read.
func (l *channel) endReadLocked(e *slot, over bool) {
	if e.latency == nil {
		return
	}
	l.s.reads.inFlight.Add(-1)
	if e.overdue {
		l.s.reads.overdue.Add(-1)
	}
	switch {
	case e.shared == nil, over && e.op != nil:
	case over:
		l.memory.Release(e.shared)
	default:
		if e.op != nil {
			l.memory.Revoke(e.shared)
		}
		l.s.holdUntilRestart(e.shared)
	}
	e.readSlot = readSlot{}
}

// timerSlack is how late a timeout may be noticed. It saves moving the timer for each read.
const timerSlack = time.Millisecond

// checkByLocked makes expire run by a deadline.
func (l *channel) checkByLocked(deadline, now time.Duration) {
	if l.checkAt != 0 && l.checkAt <= deadline+timerSlack {
		return
	}
	l.checkAt = deadline
	if l.timer == nil {
		l.timer = time.AfterFunc(deadline-now, l.expire)
	} else {
		l.timer.Reset(deadline - now)
	}
}

// expire fails the reads whose timeout has passed.
func (l *channel) expire() {
	var late []*backend.Op
	now := l.s.c.now()
	l.mu.Lock()
	l.checkAt = 0
	for id, e := range l.slots.each {
		switch {
		case e.op == nil || e.deadline == 0:
		case e.deadline > now:
			l.checkByLocked(e.deadline, now)
		default:
			e.overdue = true
			l.s.reads.overdue.Add(1)
			late = append(late, e.op)
			l.cancelLocked(id, e)
		}
	}
	l.mu.Unlock()
	for _, op := range late {
		complete(op, backend.ErrLate)
	}
}

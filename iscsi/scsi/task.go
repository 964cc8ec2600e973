package scsi

import (
	"sync/atomic"
)

// Task management. Each function calls done, on any goroutine, once none of the commands that it aborts is executing.
// Those commands complete with Aborted set. They get no answer if their own initiator has requested the abort, and TASK
// ABORTED otherwise. The transport either drops the commands that are planned but not yet executed, or passes them to
// Execute, which refuses them.

// Abort is ABORT TASK. It is complete when the command is.
func (u *Unit) Abort(c *Command) {
	c.abort.Store(true)
	c.Nexus.gate.resumeEnded()
}

// AbortTaskSet aborts the commands of a nexus.
func (u *Unit) AbortTaskSet(n *Nexus, done func()) { n.abortOwn(done) }

// ClearTaskSet aborts the commands of all nexuses, and reports it to the others.
func (u *Unit) ClearTaskSet(n *Nexus, done func()) {
	abortEach(u.paths(), n, done, CommandsCleared)
}

// Reset is LOGICAL UNIT RESET. It aborts all commands, undoes RESERVE, PREVENT ALLOW MEDIUM
// REMOVAL and MODE SELECT, and reports it to all nexuses. Persistent reservations stay. The
// nexus that asks for it calls AbortTaskSet first, so that its own commands get no answer.
func (u *Unit) Reset(done func()) {
	u.mu.Lock()
	u.resetLocked()
	u.mu.Unlock()
	abortEach(u.paths(), nil, done, DeviceReset)
}

// LoseNexus is I_T NEXUS RESET. It is also for a session that was lost and comes back as the
// same nexus.
func (u *Unit) LoseNexus(n *Nexus, done func()) {
	u.mu.Lock()
	n.prevents = false
	if u.reserved == n {
		u.reserved = nil
		u.refreshAccess()
	}
	u.mu.Unlock()
	n.abortOwn(done, NexusLoss)
}

// Unreported is called when the answer of a complete command is not sent. A unit attention in
// it is reported with the next command.
func (u *Unit) Unreported(c *Command) {
	if c.attention != 0 {
		c.Nexus.attentions.putBack(c.attention)
		c.attention = 0
	}
}

func (u *Unit) paths() []*Nexus {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.inExecution()
}

// abortEach aborts the commands of all nexuses, and reports it to all but one.
func abortEach(nexuses []*Nexus, except *Nexus, done func(), report Code) {
	var left atomic.Int64
	left.Store(int64(len(nexuses)) + 1)
	one := func() {
		if left.Add(-1) == 0 {
			done()
		}
	}
	for _, n := range nexuses {
		if n == except {
			n.abortOwn(one)
		} else {
			n.abortAll(one, report)
		}
	}
	one()
}

package scsi

import (
	"slices"
	"sync"
	"sync/atomic"
)

// gate delays the commands of a nexus while an earlier nexus between the same two ports still has commands executing. An
// initiator that logs in again after losing its session may assume that no command of the old session takes effect later
// (RFC 7143, 6.3.5). Commands that only query the unit are not delayed.
type gate struct {
	predecessors atomic.Int32 // earlier nexuses with executing commands; only falls after Attach

	mu      sync.Mutex // guards all below
	delayed []*Command
}

func (g *gate) closed() bool { return g.predecessors.Load() > 0 }

// delay keeps a command until the gate opens or the command is aborted. The command is
// resumed then. It returns false if there is nothing to wait for.
func (g *gate) delay(c *Command) bool {
	if !g.closed() || !c.sequential() {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.closed() || c.aborted() {
		return false
	}
	c.inline = false
	g.delayed = append(g.delayed, c)
	return true
}

// sequential reports whether the command must follow everything that its initiator sent in earlier sessions. That holds
// if it uses the medium or the reservations, or changes settings.
func (c *Command) sequential() bool {
	const looks = accessRead | accessOther // unless the medium is used
	return c.access&^looks != 0 || c.access == accessRead && c.op.ready
}

// predecessorOver notes that one predecessor has no more commands, and opens the gate after the last.
func (g *gate) predecessorOver() {
	if g.predecessors.Add(-1) == 0 {
		g.resume(func(*Command) bool { return true })
	}
}

func (g *gate) resumeEnded() { g.resume((*Command).aborted) }

func (g *gate) resume(which func(*Command) bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.delayed = slices.DeleteFunc(g.delayed, func(c *Command) bool {
		if !which(c) {
			return false
		}
		c.resume()
		return true
	})
}

// detaching records that a nexus was detached. The caller holds u.mu, and must call over once none of the nexus's
// commands is executing.
func (u *Unit) detaching(n *Nexus) (over func()) {
	u.detached = append(u.detached, n)
	return func() {
		u.mu.Lock()
		u.detached = slices.DeleteFunc(u.detached, func(l *Nexus) bool { return l == n })
		successors := n.successors
		u.mu.Unlock()
		for _, s := range successors {
			s.gate.predecessorOver()
		}
	}
}

// awaitPredecessors closes the gate of a new nexus while detached ones between the same ports have commands executing.
// The caller holds u.mu.
func (u *Unit) awaitPredecessors(n *Nexus) {
	for _, old := range u.detached {
		if old.initiator == n.initiator && old.port == n.port {
			old.successors = append(old.successors, n)
			n.gate.predecessors.Add(1)
		}
	}
}

// inExecution returns the nexuses that may have commands executing, including detached ones. The caller holds u.mu.
func (u *Unit) inExecution() []*Nexus { return slices.Concat(u.nexuses, u.detached) }

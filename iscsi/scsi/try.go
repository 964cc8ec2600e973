package scsi

import (
	"github.com/opencurve/curve-nbd/backend"
)

// Try executes a planned READ or WRITE whose data is one slice, if that is possible without waiting. Otherwise it
// returns false and has no effect, and the caller continues with Execute. A transport can thus use memory that it needs
// back at once.
func (u *Unit) Try(c *Command) bool {
	if !c.op.plain || c.Transfer == 0 {
		return false
	}
	data, kind := c.Out, backend.OpWrite
	if c.Direction == DataIn {
		data, kind = c.In, backend.OpRead
	}
	if len(data) == 0 || int64(len(data[0])) < c.Transfer || c.Nexus.gate.closed() {
		return false
	}
	if !c.Nexus.enter(c) {
		c.cutShort()
		return true
	}
	if !c.Nexus.may(c.access) || !u.acquireMedium(c) {
		c.Nexus.exit(c.epoch)
		return false
	}
	c.blocks = blockLock{from: c.lba, to: c.lba + c.count}
	// Lock first, and then check. An eject or a SANITIZE sets its state and then waits for the range locks, so a command
	// that gets its lock later sees that state.
	if !u.ranges.tryAcquire(c) || c.stopped() != nil {
		c.undoTry()
		return false
	}
	c.prepare(&c.tried, kind, int64(c.lba)*u.blockSize, c.Transfer, data[0][:c.Transfer])
	if !c.medium.Try(&c.tried) {
		c.tryFailed = true
		c.undoTry()
		return false
	}
	if c.Direction == DataIn {
		c.InLen = c.Transfer
	}
	if s := c.outcomeOf(&c.tried); s != nil {
		c.fail(s)
	}
	u.finish(c)
	return true
}

// undoTry releases what a failed Try has acquired.
func (c *Command) undoTry() {
	if c.blocks.held {
		c.blocks.release()
	}
	c.blocks = blockLock{}
	c.medium.release()
	c.medium = nil
	c.Nexus.exit(c.epoch)
}

// tryAcquire is acquire that returns false where the command would wait.
func (l *rangeLock) tryAcquire(c *Command) bool {
	h := &c.blocks
	h.command, h.lock = c, l
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.exclusive > 0 && (l.held.excludes(h, nil) || l.waiting.excludes(h, nil)) {
		return false
	}
	h.held = true
	l.held.push(h)
	return true
}

// Kind is how the command is counted, 0 for not at all.
func (c *Command) Kind() backend.OpKind {
	if c.op == nil {
		return 0
	}
	return c.op.kind
}

// Fail ends a command that is planned and not executed, for a fault that the transport found.
func (c *Command) Fail(key Key, code Code) { c.fail(sense(key, code)) }

// Notify queues a unit attention for one path.
func (n *Nexus) Notify(code Code) { n.attentions.add(code) }

package scsi

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// step executes one part of a command, and returns how the command continues. Its next step is c.next.
type step func(*Unit, *Command) verdict

// verdict is how a command goes on after a step.
type verdict uint8

const (
	done verdict = iota // the command is complete
	io                  // run c.request, or c.parts, then c.next
	wait                // another goroutine now owns the command, and will resume it
)

// Plan decodes a command and checks it against the state of the unit. It returns true if the
// command is to be executed; else the command is complete.
func (u *Unit) Plan(c *Command) bool {
	c.clear()
	c.unit = u
	c.epoch = c.Nexus.epoch.Load()
	if s := u.plan(c); s != nil {
		c.fail(s)
	}
	return c.Status == Good
}

func (u *Unit) plan(c *Command) *Sense {
	if c.Nexus.gone.Load() { // Detach sets gone before it ends the command's epoch
		return notSupported()
	}
	if u.absent {
		return u.planAbsent(c)
	}
	op, s := u.find(c.CDB)
	if s != nil {
		return s
	}
	c.op = op
	refused := op.load(c)
	blocks := u.blocks()
	n := c.Nexus
	if !op.quiet {
		if code, pending := n.attentions.next(); pending {
			c.attention = code
			return sense(UnitAttention, code)
		}
	}
	// Check the access state first, because a unit in standby may have stale reservations.
	if op.ready {
		state := AccessState(n.state.Load())
		waits := !u.Active() && !op.probe
		if waits && u.wanted != nil {
			u.wanted()
		}
		if s := notReady(state); s != nil {
			return s
		}
		if waits && u.offered.Load() {
			c.Status = Busy
			return nil
		}
	}
	c.access = op.access
	if op.accessOf != nil {
		c.access = op.accessOf(c)
	}
	if !n.may(c.access) {
		c.Status = ReservationConflict
		return nil
	}
	if op.ready && !op.empty || op.full {
		if s := u.noMedium(); s != nil {
			return s
		}
	}
	if u.sanitize.is() != sanitizeNone {
		if s := u.sanitized(op); s != nil {
			return s
		}
	}
	if refused != nil {
		return refused
	}
	if op.decode != nil {
		if s := op.decode(u, c, blocks); s != nil {
			return s
		}
	}
	c.Asked = c.Transfer
	if c.Direction == DataOut && (c.ExpectedOut < c.Transfer || c.exact && c.ExpectedOut != c.Transfer) {
		return u.mismatch(c)
	}
	return nil
}

// mismatch handles a command whose CDB asks for more bytes than the initiator expects to send. A write stores the blocks
// that arrive, as in other targets, and the transport reports the residual (RFC 7143 11.4.5.1). Any other command fails,
// because either number may be the wrong one.
func (u *Unit) mismatch(c *Command) *Sense {
	if !c.op.partial || c.ExpectedOut%u.blockSize != 0 || c.ExpectedIn > 0 {
		return sense(IllegalRequest, InvalidFieldInIU)
	}
	c.count = uint64(c.ExpectedOut / u.blockSize)
	c.Transfer = int64(c.count) * u.blockSize
	return nil
}

// Execute runs a planned command, and returns true if it is complete. Otherwise c.Done is called at its completion,
// possibly before Execute returns.
func (u *Unit) Execute(c *Command) bool {
	if !c.Nexus.enter(c) {
		c.cutShort()
		return true
	}
	c.next = begin
	if c.Nexus.gate.delay(c) {
		return false
	}
	c.inline = true
	return u.run(c)
}

// begin is the first step of every command.
func begin(u *Unit, c *Command) verdict {
	if !c.Nexus.may(c.access) { // the reservations have changed since Plan
		c.Status = ReservationConflict
		return done
	}
	if c.op.ready && !u.acquireMedium(c) {
		if c.op.probe && u.offered.Load() {
			return done
		}
		return c.fail(standby())
	}
	if c.Direction == DataOut && lengthOf(c.Out) < c.Transfer {
		return c.fail(sense(IllegalRequest, InvalidFieldInIU))
	}
	c.next = c.op.execute
	if c.op.lock != lockNone && !c.unlocked && c.count > 0 && !u.lock(c, c.lba, c.lba+c.count, c.op.lock == lockExclusive) {
		return wait
	}
	return c.next(u, c)
}

// lock locks a range of blocks. It returns false if the command has to wait for the lock.
func (u *Unit) lock(c *Command, from, to uint64, exclusive bool) bool {
	c.blocks = blockLock{from: from, to: to, exclusive: exclusive}
	return u.ranges.acquire(c)
}

// maxTurn bounds the requests that a command makes before it yields, so that a long command blocks neither the transport
// nor other commands.
const maxTurn = 32

// run executes the steps of a command. It returns true when the command is complete, and false when it has to wait.
func (u *Unit) run(c *Command) bool {
	for requests := 0; ; requests++ {
		if requests == maxTurn {
			c.inline = false
			c.resume()
			return false
		}
		if c.aborted() {
			u.finish(c)
			return true
		}
		switch c.next(u, c) {
		case done:
			u.finish(c)
			return true
		case wait:
			return false
		}
		if s := c.stopped(); s != nil {
			c.fail(s)
			u.finish(c)
			return true
		}
		if !u.issue(c) {
			return false
		}
	}
}

// stopped returns why a command must not touch the medium now, or nil if it may.
func (c *Command) stopped() *Sense {
	if c.copying != nil {
		if s := c.copying.stopped(); s != nil {
			return s
		}
	}
	switch {
	case c.medium.gone.Load():
		return standby()
	case c.medium.unit.sanitize.is() != sanitizeNone:
		return c.medium.unit.sanitized(c.op)
	case c.op.empty:
		return nil
	}
	return c.medium.unit.noMedium()
}

// resumed continues a command after Execute has left it, and calls its Done if it completes.
func (u *Unit) resumed(c *Command) {
	completer := c.Done
	if u.run(c) {
		completer.CommandDone(c)
	}
}

// resume queues the command's next step for the worker of its unit.
func (c *Command) resume() { c.unit.worker.push(c) }

// issue sends the command's requests to the medium. It returns true if they are complete; else
// the last one resumes the command.
func (u *Unit) issue(c *Command) bool {
	if !c.multi {
		if c.inline && c.medium.Try(&c.request) {
			return true
		}
		inline := c.inline
		c.inline = false
		c.pending.Store(2)
		c.request.Done = c
		c.medium.Submit(&c.request)
		if c.pending.Add(-1) != 0 {
			return false
		}
		c.inline = inline
		return true
	}
	c.pending.Store(1)
	inline := c.inline
	for i := range c.parts {
		r := &c.parts[i]
		if inline && c.medium.Try(r) {
			continue
		}
		c.pending.Add(1)
		r.Done = c
		c.medium.Submit(r)
	}
	// After pending is decremented another goroutine may own the command.
	c.inline = false
	return c.pending.Add(-1) == 0
}

// RequestDone implements volume.Completer.
func (c *Command) RequestDone(*volume.Request) {
	if c.pending.Add(-1) != 0 {
		return
	}
	if c.final {
		c.unit.resumed(c)
		return
	}
	c.resume()
}

// outcome returns the sense data for the first error among the requests that have just run, or nil.
func (c *Command) outcome() *Sense {
	if !c.multi {
		return c.outcomeOf(&c.request)
	}
	for i := range c.parts {
		if s := c.outcomeOf(&c.parts[i]); s != nil {
			return s
		}
	}
	return nil
}

func (c *Command) outcomeOf(r *volume.Request) *Sense {
	if r.Err == nil {
		return nil
	}
	return c.failure(r.Op, r.Err)
}

// want sets up the next request, and the step after it.
func (c *Command) want(op backend.OpKind, off, length int64, data []byte, next step) verdict {
	c.prepare(&c.request, op, off, length, data)
	c.multi = false
	c.next = next
	return io
}

// prepare fills a request. A Try that failed has been charged to the volume's QoS already, so
// the request is not charged again.
func (c *Command) prepare(r *volume.Request, op backend.OpKind, off, length int64, data []byte) {
	r.Reset()
	r.Op, r.Off, r.Len, r.Data = op, off, length, data
	if op.Changes() {
		r.Flags = c.flags
	}
	if c.tryFailed {
		r.Paid(&c.tried)
	}
}

// finish releases everything that the command has acquired.
func (u *Unit) finish(c *Command) {
	if c.blocks.held {
		c.blocks.release()
	}
	if c.scratch != nil {
		c.room.release(c)
	}
	if c.copying != nil {
		c.copying.release(c)
		c.copying = nil
	}
	if c.medium != nil {
		if c.op.kind != 0 {
			u.count(c)
		}
		c.medium.release()
		c.medium = nil
	}
	// The order matters: a command for which an abort no longer waits must still be marked as aborted.
	c.Nexus.exit(c.epoch)
	if c.aborted() {
		u.Unreported(c)
		c.cutShort()
	}
}

// count adds a command to the medium's statistics, when it has failed or its last piece is done.
func (u *Unit) count(c *Command) {
	var err error
	switch {
	case c.Status != Good:
		err = c.failed
		if err == nil {
			err = errFailed
		}
	case c.cut.more:
		return
	}
	c.tally.Add(c.op.kind, c.Before+int64(c.count)*u.blockSize, err)
	c.medium.Count(&c.tally)
}

// withScratch runs a step with scratch memory. withBulk is for commands that may take long.
func withScratch(next step) step {
	return withRoom(next, func(u *Unit) *scratchRoom { return &u.scratch })
}

func withBulk(next step) step {
	return withRoom(next, func(u *Unit) *scratchRoom { return &u.bulk })
}

func withRoom(next step, of func(*Unit) *scratchRoom) step {
	return func(u *Unit, c *Command) verdict {
		c.next = next
		if c.scratch == nil && !of(u).acquire(c) {
			return wait
		}
		return next(u, c)
	}
}

// apart runs a step that may wait for metadata on a goroutine of its own.
func apart(work step) step {
	return func(u *Unit, c *Command) verdict {
		c.inline = false
		u.background.Go(func() {
			work(u, c)
			u.complete(c)
		})
		return wait
	}
}

// complete ends a command after Execute has left it, and calls its Done.
func (u *Unit) complete(c *Command) {
	completer := c.Done
	u.finish(c)
	completer.CommandDone(c)
}

package multipath

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// Outcome says how a call has ended.
type Outcome uint8

const (
	// Done means that the command has its result, which may be a failure.
	Done Outcome = iota
	// Doubtful means that the command may be a late write and was not executed. The front end must return a status that
	// makes the host retry it.
	Doubtful
	// Inaccessible means that this path cannot execute the command.
	Inaccessible
	// Cancelled means that Call.Cancel was called, or that the call's context has ended.
	Cancelled
	// Detached means that the lane or its path was closed.
	Detached
)

// executor is a command at the gateway that executes it. Its methods must not block.
type executor interface {
	// Plan checks the command against the unit and returns its span. If it returns false, the command has failed.
	Plan() (Span, bool)
	// Execute starts the command. The front end calls Call.Executed when the command is complete.
	Execute()
	// Refuse is called instead of Execute if the host may not use the volume. It sets the command's status from the
	// error.
	Refuse(error)
}

// Command is a command that a host has sent to this gateway, with all its data.
type Command interface {
	executor
	// NeedsOwner reports whether only the owner can answer the command. It is false if a standby can.
	NeedsOwner() bool
	// Encode appends a description of the command to b, which RemoteSession.Command decodes at the owner. It also
	// returns the data that the host has sent (out) and the memory for the data of the reply (in).
	Encode(b []byte) (head []byte, out, in [][]byte)
	// Decode stores the result that ForwardedCommand.Result has encoded at the owner. n bytes of data came with it.
	Decode(result []byte, n int64) error
	// Finish ends the command. It may be called on any goroutine.
	Finish(Outcome)
}

// Call routes one command to the gateway that serves its unit, and routes it again if the unit moves meanwhile. A front
// end embeds a Call in each of its commands. At the owner, the front end may skip Route and execute a command itself,
// between TryEnter and Leave.
//
// One goroutine at a time works on a call. Only Cancel may run concurrently.
type Call struct {
	lane *Lane
	// local is the command, if the session is at this gateway. Otherwise it is nil.
	local Command
	// forwarded is set instead of local if another gateway has forwarded the command.
	forwarded *forwardedCall
	// The call is cancelled when the context wanted ends.
	wanted    context.Context
	cancelled atomic.Bool
	// routing is the routing under which the call was last attempted.
	routing *routing
	// span is valid if planned is set. A new routing clears planned.
	span Span
	// planned says that the command was planned under routing, and entered that the call is in order.running.
	planned, entered bool
	// isIO says that the command is a read or a write; see MarkIO.
	isIO bool
	// stalePermit is the lane's permit at the time when the call first had to wait for one. Only a denial in a newer permit
	// fails the call.
	stalePermit *permit
	// runningIndex is the call's index in order.running while entered is set. order.mu guards it.
	runningIndex int
	// arrived is the value of Lane.refusals when the command arrived. The command counts as a retry only of writes that
	// had been rejected as Doubtful by then.
	arrived uint64
	// doubt is set while the call waits for proof that its host still uses the session.
	doubt *doubt
	// sentOn is the owner's lane on which the call was last forwarded.
	sentOn *remoteLane
	// memoryDeclines counts how often the owner has declined the call for lack of memory.
	memoryDeclines int
	// head is a buffer for the head of a frame. It is reused from command to command.
	head []byte
}

// Begin starts a call for a new command, and returns the state of the path. The call is cancelled when wanted ends.
func (c *Call) Begin(wanted context.Context, l *Lane, command Command) State {
	*c = Call{lane: l, local: command, wanted: wanted, routing: l.path.routing.Load(), arrived: l.refusals.Load(), head: c.head}
	return c.routing.State
}

// MarkIO marks the command as a read or a write. Only such commands count as load when the owner decides where the unit
// goes, and only they are refused if their host is outdated.
func (c *Call) MarkIO() {
	c.isIO = true
	c.lane.load.Add(1)
}

// stale reports whether the path's routing has changed since the call's last attempt.
func (c *Call) stale() bool { return c.routing != c.lane.path.routing.Load() }

// Displaced reports whether the path's routing has changed since the command was planned, as when the unit has moved. A
// failure of the command is then not final. If the handle has lost its volume, Displaced first tells the path.
func (c *Call) Displaced() bool {
	if p := c.lane.path; !c.stale() {
		if h := p.Handle(); h != nil && h.IsLost() {
			p.Lost()
		}
	}
	return c.stale()
}

// TryEnter reports whether the front end may now execute a command that it has planned itself. If so, the front end must
// call Leave or Executed afterwards.
func (c *Call) TryEnter(s Span) bool {
	c.span, c.planned = s, true
	return c.routing.State == Owning && !c.stale() && c.isPermitted() && (!s.Effect || c.lane.path.order.enter(c) == admitted)
}

// Leave undoes TryEnter.
func (c *Call) Leave() {
	if p := c.lane.path; c.entered && p.order.leave(c) {
		p.reroute()
	}
	c.planned = false
}

// Executed finishes a command that the front end has executed. If the command has failed because the unit has left this
// gateway, Executed routes it again instead.
func (c *Call) Executed(failed bool) {
	c.Leave()
	if failed && (c.Displaced() || c.forwarded != nil && c.lane.closed.Load()) {
		c.Route()
	} else {
		c.finish(Done)
	}
}

// Cancel makes a held call end soon. A call that is already forwarded ends when the owner has replied.
func (c *Call) Cancel() {
	c.cancelled.Store(true)
	c.lane.Sweep()
}

func (c *Call) finish(o Outcome) {
	c.planned = false
	if c.forwarded != nil {
		c.forwarded.finish(o)
	} else {
		c.local.Finish(o)
	}
}

// Route executes the command here or forwards it to the owner. If neither is possible yet, the path holds the call.
// Route does not block.
func (c *Call) Route() {
	p := c.lane.path
	if reroutes := p.reroutes.Load(); !c.step(p.routing.Load()) {
		p.hold(c, reroutes)
	}
}

// step makes one attempt to advance the call under the routing w. It returns false if the call must be held until the
// path's next reroute.
func (c *Call) step(w *routing) bool {
	d := c.doubt
	if w != c.routing {
		c.routing, c.planned, d = w, false, nil
	}
	c.doubt = nil
	switch {
	case c.cancelled.Load() || c.wanted.Err() != nil:
		c.finish(Cancelled)
	case c.lane.closed.Load():
		c.finish(Detached)
	case d != nil && !d.cleared.Load() && !d.unanswered.Load():
		c.doubt = d
		return false
	case d != nil && !d.cleared.Load() && c.lane.session.refuseUnlessRetry(c, d):
		c.finish(Doubtful)
	case w.State == Owning:
		return c.execute()
	case c.forwarded != nil:
		// A forwarded command is held, and never forwarded a second time. If the unit moves, its lane closes, and the
		// gateway that has sent it routes it again.
		return false
	case w.State == Forwarding:
		return c.forward()
	case w.State == Standby, (w.State == Offered || w.State == Stalled) && !c.local.NeedsOwner():
		return c.execute()
	default:
		c.lane.path.begin()
		if c.local.NeedsOwner() {
			c.lane.path.Wanted()
		}
		return false
	}
	return true
}

// execute plans the command, checks the lane's permit and the order of writes, and starts the command. Like step, it
// returns false if the call must be held.
func (c *Call) execute() bool {
	e, order, v := executor(c.local), &c.lane.path.order, admitted
	if c.forwarded != nil {
		e = c.forwarded.command
	}
	if !c.planned {
		c.span, c.planned = e.Plan()
		if !c.planned {
			c.Executed(true)
			return true
		}
	}
	if c.routing.State == Owning && !c.isPermitted() {
		err := c.seekPermit()
		if err != nil {
			e.Refuse(err)
			c.Executed(true)
		}
		return err != nil
	}
	if c.routing.State == Owning && c.span.Effect {
		v = order.enter(c)
	}
	switch {
	case c.routing.State != Owning && c.span.Off < c.span.End:
		c.finish(Inaccessible)
	case v == admitted:
		e.Execute()
	case v == doubted && c.forwarded != nil:
		c.finish(Doubtful)
	case v == doubted:
		c.pingHost(&c.lane.proven, order.lastChange())
		return false
	default:
		return false
	}
	return true
}

// pingHost asks the host whether it still uses the session. If the host answers, proven is raised to upTo.
func (c *Call) pingHost(proven *atomic.Uint64, upTo uint64) {
	c.doubt = &doubt{path: c.lane.path, proven: proven, upTo: upTo}
	c.lane.session.ask(c.doubt)
}

// forward sends the command to the owner. It returns false if the lane has no counterpart there yet, or if the link has
// ended.
func (c *Call) forward() bool {
	c.sentOn = c.lane.remoteOn(c.routing)
	if c.sentOn == nil {
		return false
	}
	head, out, in := c.local.Encode(c.head[:0])
	c.head = head
	return c.routing.link.Call(&forward.Frame{Kind: runCommand, Lane: c.sentOn.id, ChangeNumber: c.sentOn.proven.Load(), Head: head, Data: out}, in, c)
}

// noMemoryPause is the back-off before a command is sent again to an owner that had no memory for it.
var noMemoryPause = timing.Backoff{First: time.Millisecond, Last: 250 * time.Millisecond}

// Replied implements forward.Caller.
func (c *Call) Replied(f forward.Frame, err error) {
	switch {
	case c.cancelled.Load():
	case err == nil && f.Outcome == served && c.local.Decode(f.Head, f.Len) == nil:
		c.finish(Done)
		return
	case err == nil && f.Outcome == inDoubt:
		c.pingHost(&c.sentOn.proven, f.ChangeNumber)
	case err == nil && f.Outcome == noMemory:
		c.memoryDeclines++
		time.AfterFunc(noMemoryPause.At(c.memoryDeclines-1), c.Route)
		return
	case c.lane.remote.CompareAndSwap(c.sentOn, nil):
		c.sentOn.detach()
		c.lane.path.reroute()
	}
	c.Route()
}

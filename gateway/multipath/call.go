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
	// Done says that the command has its result, which may be a failure.
	Done Outcome = iota
	// Doubtful asks for a status after which the host repeats the command.
	Doubtful
	// Inaccessible says that this path cannot execute it.
	Inaccessible
	// Cancelled follows Call.Cancel, and Detached follows Lane.Close.
	Cancelled
	Detached
)

// executor is a command at the gateway that executes it. Its methods must not block.
type executor interface {
	// Plan checks the command against the unit. If it returns false, the command has failed.
	Plan() (Span, bool)
	// Execute starts it, and calls Call.Executed when it is complete.
	Execute()
	// Refuse takes the place of Execute if the host may not use the volume, and gives the command a status for that.
	Refuse(error)
}

// Command is one that a host has sent to this gateway, with all its data.
type Command interface {
	executor
	// NeedsOwner is false if a standby can answer it.
	NeedsOwner() bool
	// Encode appends its description for RemoteSession.Command, and returns its data and the memory for its answer.
	Encode(b []byte) (head []byte, out, in [][]byte)
	// Decode takes the result from ForwardedCommand.Result, after n bytes of the answer have arrived.
	Decode(result []byte, n int64) error
	// Finish ends it, on any goroutine.
	Finish(Outcome)
}

// Call takes a command to wherever its unit is served, and again if the unit moves meanwhile. A front end has one in each
// of its commands. On the owner it can do without Route, by TryEnter and Leave.
type Call struct {
	lane *Lane
	// host is set at the gateway of the session, and visit at the owner of a forwarded command.
	host      Command
	forwarded *forwardedCall
	wanted    context.Context
	cancelled atomic.Bool
	// way is that of the last attempt, and planned says that span is from that attempt.
	routing          *routing
	span             Span
	planned, entered bool
	// counted says that it reads or writes, and lacked is the first permit that has not let it.
	counted bool
	lacked  *permit
	// place is its index among the running calls of the unit.
	place int
	// arrived is the number of the lane's refusals before the command.
	arrived uint64
	doubt   *doubt
	sentOn  *remoteLane
	// crowded counts how often the owner has had no memory for it.
	crowded int
	head    []byte
}

// Begin starts a call for a new command, which is cancelled when wanted ends. It returns the state of the path.
func (c *Call) Begin(wanted context.Context, l *Lane, command Command) State {
	*c = Call{lane: l, host: command, wanted: wanted, routing: l.path.routing.Load(), arrived: l.refusals.Load(), head: c.head}
	return c.routing.State
}

// Count notes that the command is a read or a write, for the questions which gateway gets the unit's IO, and whether its
// host is outdated.
func (c *Call) Count() {
	c.counted = true
	c.lane.load.Add(1)
}

func (c *Call) stale() bool { return c.routing != c.lane.path.routing.Load() }

// Displaced says that the unit has left or come since the command was planned, so that a failure is not final.
func (c *Call) Displaced() bool {
	if p := c.lane.path; !c.stale() {
		if h := p.Handle(); h != nil && h.IsLost() {
			p.Lost()
		}
	}
	return c.stale()
}

// TryEnter returns whether the front end may execute a command that it has planned itself. Leave or Executed must follow then.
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

// Executed finishes a command. If it has failed because the unit has left this gateway, it follows the unit instead.
func (c *Call) Executed(failed bool) {
	c.Leave()
	if failed && (c.Displaced() || c.forwarded != nil && c.lane.closed.Load()) {
		c.Route()
	} else {
		c.finish(Done)
	}
}

// Cancel ends a call soon if it is held. One that is forwarded ends when the owner has answered.
func (c *Call) Cancel() {
	c.cancelled.Store(true)
	c.lane.Sweep()
}

func (c *Call) finish(o Outcome) {
	c.planned = false
	if c.forwarded != nil {
		c.forwarded.finish(o)
	} else {
		c.host.Finish(o)
	}
}

// Route has the command executed here or at the owner, or holds it until one of them can. It does not wait.
func (c *Call) Route() {
	p := c.lane.path
	if stirs := p.stirs.Load(); !c.step(p.routing.Load()) {
		p.hold(c, stirs)
	}
}

// step returns false if the call has to wait until its path is stirred.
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
	case d != nil && !d.cleared.Load() && c.lane.session.refuse(c, d):
		c.finish(Doubtful)
	case w.State == Owning:
		return c.execute()
	case c.forwarded != nil: // its lane is closed if the unit really leaves
		return false
	case w.State == Forwarding:
		return c.forward()
	case w.State == Standby, (w.State == Offered || w.State == Stalled) && !c.host.NeedsOwner():
		return c.execute()
	default:
		c.lane.path.begin()
		if c.host.NeedsOwner() {
			c.lane.path.Wanted()
		}
		return false
	}
	return true
}

func (c *Call) execute() bool {
	e, order, v := executor(c.host), &c.lane.path.order, admitted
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
		c.question(&c.lane.proven, order.stamp())
		return false
	default:
		return false
	}
	return true
}

func (c *Call) question(proven *atomic.Uint64, stamp uint64) {
	c.doubt = &doubt{path: c.lane.path, proven: proven, stamp: stamp}
	c.lane.session.ask(c.doubt)
}

func (c *Call) forward() bool {
	c.sentOn = c.lane.remoteOn(c.routing)
	if c.sentOn == nil {
		return false
	}
	head, out, in := c.host.Encode(c.head[:0])
	c.head = head
	return c.routing.link.Call(&forward.Frame{Kind: runCommand, Lane: c.sentOn.id, Stamp: c.sentOn.proven.Load(), Head: head, Data: out}, in, c)
}

// crowdedPause is the wait before a command is sent again to an owner that has had no memory for it.
var crowdedPause = timing.Backoff{First: time.Millisecond, Last: 250 * time.Millisecond}

// Replied implements forward.Caller.
func (c *Call) Replied(f forward.Frame, err error) {
	switch {
	case c.cancelled.Load():
	case err == nil && f.Outcome == served && c.host.Decode(f.Head, f.Len) == nil:
		c.finish(Done)
		return
	case err == nil && f.Outcome == inDoubt:
		c.question(&c.sentOn.proven, f.Stamp)
	case err == nil && f.Outcome == noMemory:
		c.crowded++
		time.AfterFunc(crowdedPause.At(c.crowded-1), c.Route)
		return
	case c.lane.remote.CompareAndSwap(c.sentOn, nil):
		c.sentOn.detach()
		c.lane.path.reroute()
	}
	c.Route()
}

package scsi

import (
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

// Direction is which way a command's data goes.
type Direction uint8

// Directions.
const (
	NoData  Direction = iota
	DataIn            // to the initiator
	DataOut           // from the initiator
)

// Attribute is the task attribute. It changes nothing: the control mode page says that the unit
// reorders commands.
type Attribute uint8

// Task attributes.
const (
	Simple Attribute = iota
	Ordered
	HeadOfQueue
	ACA
)

// Completer is called when a command is complete.
type Completer interface{ CommandDone(*Command) }

// Command is one SCSI command. The transport owns it, except between Execute
// and completion, and may use it again after Reset.
type Command struct {
	// CDB is what the initiator sent; Nexus is the path it came on.
	CDB       []byte
	Nexus     *Nexus
	Attribute Attribute
	// ExpectedOut and ExpectedIn are the numbers of bytes that the initiator expects to send and to receive.
	ExpectedOut, ExpectedIn int64
	// Done is called if the command is not complete when Execute returns. It must not block.
	Done Completer

	// Direction and Transfer say in which direction the data moves, and how many bytes. Plan sets them.
	Direction Direction
	Transfer  int64
	// Asked is the length in the CDB. Transfer is less if the initiator sends less, and for a
	// piece.
	Asked int64
	// Before is what earlier pieces have moved: see Cut.
	Before int64

	// Out is the payload, of at least Transfer bytes. In is memory for the answer, as long as the
	// smaller of Transfer and ExpectedIn. Every slice but the last is a multiple of the block
	// size.
	Out, In [][]byte

	// Status is the outcome. InLen is the length of the answer. In has as much of it as fits, so
	// InLen may be more than ExpectedIn.
	Status Status
	InLen  int64
	// Aborted says that task management has ended the command, or that its nexus was detached; see Unanswered.
	Aborted bool

	sense      [maxSense]byte
	senseBytes int

	unit *Unit
	op   *operation
	cut  cut
	cdb  [16]byte // what the operation's mask lets through
	// access is the class that is checked against reservations, both in Plan and in Execute.
	access accessClass
	lba    uint64
	count  uint64 // blocks
	flags  backend.Flags
	exact  bool // ExpectedOut must equal Transfer

	abort     atomic.Bool
	epoch     uint64 // of the nexus, when planned
	attention Code   // the unit attention that the answer reports

	// The rest belongs to the execution.
	next      step
	inline    bool // still on the goroutine of Execute
	final     bool // next does no IO
	scratch   []byte
	cursor    int64
	tail      []byte // a last block of which the initiator reads only a part
	request   volume.Request
	parts     []volume.Request // instead of request, when multi is set
	multi     bool
	tried     volume.Request // the request of Try; tryFailed says that it would have had to wait
	tryFailed bool
	pending   atomic.Int32
	medium    *medium // that it uses
	copying   *copying
	room      *scratchRoom // the pool that scratch is from
	// unlocked says that this command needs no range lock, although others with its operation code do.
	unlocked bool
	blocks   blockLock
	tally    gateway.Tally
	failed   error // of the medium, nil for none
}

// Reset prepares the command for another use. It keeps the memory of its slices.
func (c *Command) Reset() {
	c.CDB, c.Nexus, c.Attribute, c.ExpectedOut, c.ExpectedIn, c.Done = nil, nil, 0, 0, 0, nil
	clear(c.Out)
	clear(c.In)
	c.Out, c.In = c.Out[:0], c.In[:0]
	c.abort.Store(false)
	c.clear()
}

// clear forgets the last use, for Plan.
func (c *Command) clear() {
	c.Direction, c.Transfer, c.Asked, c.Before, c.cut = NoData, 0, 0, 0, cut{}
	c.Status, c.InLen, c.Aborted, c.senseBytes = Good, 0, false, 0
	c.unit, c.op, c.lba, c.count, c.flags, c.exact = nil, nil, 0, 0, 0, false
	c.access, c.attention, c.failed = 0, 0, nil
	c.next, c.inline, c.final = nil, false, false
	c.scratch, c.cursor, c.tail, c.medium = nil, 0, nil, nil
	if c.multi {
		for i := range c.parts {
			c.parts[i].Reset()
		}
		c.multi = false
	}
	c.blocks, c.copying, c.unlocked, c.tryFailed = blockLock{}, nil, false, false
}

// Unanswered reports whether the command gets no answer, because its own initiator has aborted it. If another initiator
// has, Status reports that.
func (c *Command) Unanswered() bool { return c.Aborted && c.Status == Good }

// LastRequest returns the request that a complete command has sent to its medium last, for measuring its latency.
// If the command has sent none, the request's Arrived is before the command's arrival.
func (c *Command) LastRequest() *volume.Request {
	if c.multi {
		for i := len(c.parts) - 1; i >= 0; i-- {
			if !c.parts[i].Arrived.IsZero() {
				return &c.parts[i]
			}
		}
	}
	return &c.request
}

// Sense is the sense data of a command that ended with CheckCondition.
func (c *Command) Sense() []byte { return c.sense[:c.senseBytes] }

// fail ends the command with sense data.
func (c *Command) fail(s *Sense) verdict {
	c.Status, c.InLen = CheckCondition, 0
	c.senseBytes = s.encode(&c.sense, c.unit != nil && c.unit.descriptorSense.Load())
	return done
}

// Name of the command, for logs and metrics.
func (c *Command) Name() string {
	if c.op == nil {
		return "UNKNOWN"
	}
	return c.op.name
}

// allocate sets the length of the answer from the allocation length of the CDB. Parameter data is
// never longer than maxParameter.
func (c *Command) allocate(length uint32) {
	c.Direction, c.Transfer = DataIn, int64(min(length, maxParameter))
}

// reply answers a command with parameter data.
func (c *Command) reply(data []byte) verdict {
	c.InLen = min(int64(len(data)), c.Transfer)
	data = data[:c.InLen]
	for _, room := range c.In {
		data = data[copy(room, data):]
	}
	return done
}

// parameters returns the payload as one slice.
func (c *Command) parameters() []byte {
	n := c.Transfer
	if len(c.Out) > 0 && int64(len(c.Out[0])) >= n {
		return c.Out[0][:n]
	}
	all := make([]byte, 0, n)
	for _, b := range c.Out {
		all = append(all, b[:min(int64(len(b)), n-int64(len(all)))]...)
	}
	return all
}

// outAt calls visit for each slice of the n bytes of payload from off on, until it returns false.
// at counts from off.
func (c *Command) outAt(off, n int64, visit func(at int64, b []byte) bool) {
	at := int64(0)
	for _, b := range c.Out {
		if off >= int64(len(b)) {
			off -= int64(len(b))
			continue
		}
		b = b[off:]
		off = 0
		b = b[:min(int64(len(b)), n-at)]
		if len(b) == 0 || !visit(at, b) {
			return
		}
		at += int64(len(b))
	}
}

// lengthOf adds up slices.
func lengthOf(slices [][]byte) (n int64) {
	for _, b := range slices {
		n += int64(len(b))
	}
	return n
}

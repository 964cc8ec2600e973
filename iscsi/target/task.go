package target

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
	"github.com/opencurve/curve-nbd/volume"
)

// phase is the state of a task.
type phase uint8

const (
	// phaseNew tasks are known to the reader only.
	phaseNew phase = iota
	// phaseUnsolicited tasks receive data that was not asked for.
	phaseUnsolicited
	// phaseStarved tasks wait for memory.
	phaseStarved
	// phaseSolicited tasks receive the data of an R2T.
	phaseSolicited
	// phaseExecuting tasks are with their unit, or about to be answered.
	phaseExecuting
)

// task is a SCSI command from its PDU to its answer.
type task struct {
	session   *session
	command   scsi.Command
	call      multipath.Call
	needs     scsi.Need
	lun       *lun
	field     iscsi.LUN // as the initiator wrote it
	cdb       [iscsi.MaxCDB]byte
	itt       uint32
	expected  uint32 // the expected transfer length from the PDU
	read      bool
	write     bool
	immediate bool
	// deferred says that each piece is planned where it is executed (route.go). lunsChanged makes the owner raise the
	// unit attention for a changed list of units first.
	deferred, lunsChanged bool

	// frame is memory for the answer of a small read: header, data, digests.
	frame   []byte
	buffers []*gateway.Buffer
	spilled int64 // bytes taken from the server's spill

	// began is when the command came, zero if it is not timed. starved is when it last began to
	// wait for memory.
	began, starved time.Time

	// session.mu guards the fields below once the task is in session.tasks. While the task receives data, only the
	// reader uses them.
	phase   phase
	refused bool // the task is answered without being executed, after its data was discarded
	// need is the length of the payload, in either direction. The present piece is the range [from, to) of it, and the
	// task has memory for [from, room). All are 0 for a small read.
	need, from, to, room uint32
	// received is how much of a write has come; end is where the present sequence of data ends.
	received, end uint32
	dataSN        uint32 // of the next Data-Out or Data-In
	tag           uint32 // of the R2T, or ReservedTag
	r2ts          uint32 // sent so far
	// waiters are called when the task is over and its tag can be used again.
	waiters []func()
	// awaited is the server's clock when data was last requested or received, or 0 while no data is expected.
	awaited atomic.Int64
}

var taskPool = sync.Pool{New: func() any { return new(task) }}

func newTask(s *session) *task {
	t := taskPool.Get().(*task)
	t.session = s
	return t
}

// sent implements reply: the task is over, or its next piece is due.
func (t *task) sent() {
	s := t.session
	if t.more() && s.nextPiece(t) {
		return
	}
	s.unregister(t) // still registered if appendTo was never called
	for _, over := range t.waiters {
		over()
	}
	t.waiters = nil
	if t.lun != nil && !t.began.IsZero() {
		t.lun.unit.observe(&t.command, t.began)
	}
	s.traffic.count(&t.command)
	t.free()
}

// observe notes how long a command has taken.
func (u *unit) observe(c *scsi.Command, began time.Time) {
	if kind, h := c.Kind(), u.path.Handle(); kind != 0 && h != nil {
		h.ObserveCommand(kind, began, volume.Now(), c.LastRequest())
	}
}

// free releases the task's memory, and returns the task to the pool.
func (t *task) free() {
	t.returnRoom()
	if t.immediate {
		t.session.immediates.Add(-1)
	}
	t.command.Reset()
	t.session, t.lun, t.frame = nil, nil, nil
	t.field, t.itt, t.expected = iscsi.LUN{}, 0, 0
	t.read, t.write, t.immediate, t.refused, t.deferred = false, false, false, false, false
	t.phase, t.began, t.starved = phaseNew, time.Time{}, time.Time{}
	t.awaited.Store(0)
	t.need, t.from, t.to, t.room = 0, 0, 0, 0
	t.received, t.end, t.dataSN, t.tag, t.r2ts = 0, 0, 0, 0, 0
	taskPool.Put(t)
}

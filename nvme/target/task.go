package target

import (
	"sync"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// task is a command from its arrival to its answer.
type task struct {
	operation
	route multipath.Call
	taskState
	// frame has room for what precedes and follows the data of the answer.
	frame [wire.MaxFront + wire.ShortSize + 2*wire.DigestSize]byte
}

type taskState struct {
	queue *queue
	id    uint16
	// result and out form the answer, together with the status.
	result uint64
	out    []byte
	// asksFor is set in a task that is not a command, but the R2T for one.
	asksFor wire.Transfer

	// The fields below are for IO commands.
	to     *attachment
	vector [1][]byte
	// payload is the length of the command's data, and received how much of it has come after an R2T.
	payload, received int64
	// listLen is the part of the payload that has the ranges of a deallocation.
	listLen int64
	buffer  *gateway.Buffer
	// voucher stands for buffer from an R2T until the first data.
	voucher gateway.Voucher
	// reserved says that Data counts against the reserve of the namespace.
	reserved bool
}

var tasks = sync.Pool{New: func() any { return new(task) }}

func newTask(q *queue, id uint16) *task {
	t := tasks.Get().(*task)
	t.queue, t.id = q, id
	return t
}

func (t *task) free() {
	t.releaseMemory()
	t.Reset()
	t.taskState, t.operationState = taskState{}, operationState{}
	tasks.Put(t)
}

// NeedsOwner implements multipath.Command.
func (t *task) NeedsOwner() bool { return true }

// Finish implements multipath.Command. writer.Begin must have been called for the task.
func (t *task) Finish(o multipath.Outcome) {
	if o == multipath.Doubtful {
		t.status = wire.PathError
	} else if o != multipath.Done {
		t.status = wire.Inaccessible
	}
	t.conclude()
	t.queue.writer.Finish(t)
}

// conclude turns the status of an IO command into its answer.
func (t *task) conclude() {
	if t.answerLen() > 0 {
		t.out = t.Data
	} else {
		t.releaseMemory() // a host that is slow to read its answers must not hold the reserve
	}
	if t.status == wire.Success {
		t.to.controller.traffic.add(t.Op, t.Len)
	}
}

package target

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// task is a command from its arrival to its answer.
type task struct {
	// Request is that of an IO command. For a deallocation it covers all ranges, and Data has their list.
	volume.Request
	taskState
	// frame has room for what precedes and follows the data of the answer.
	frame [wire.MaxFront + wire.ShortSize + 2*wire.DigestSize]byte
}

type taskState struct {
	queue *queue
	id    uint16
	// status, result and out are the answer. A task with asksFor is no command, but the R2T for one.
	status  wire.Status
	result  uint64
	out     []byte
	asksFor wire.Transfer

	// The fields below are for IO commands.
	to     *attachment
	medium *medium
	began  time.Time
	// payload is the length of the command's data, and received how much of it has come after an R2T.
	payload, received int64
	// listLen is the part of the payload that has the ranges of a deallocation, and trimmed their sum.
	listLen, trimmed int64
	buffer           *gateway.Buffer
	// voucher stands for buffer from an R2T until the first data.
	voucher gateway.Voucher
	// reserved says that Data counts against the reserve of the namespace.
	reserved bool
	// place is its index among the running changes of its controller.
	place int
}

var tasks = sync.Pool{New: func() any { return new(task) }}

func newTask(q *queue, id uint16) *task {
	t := tasks.Get().(*task)
	t.queue, t.id = q, id
	return t
}

func (t *task) free() {
	if t.releaseMemory(); t.medium != nil {
		t.medium.release()
	}
	t.Reset()
	t.taskState = taskState{}
	tasks.Put(t)
}

// submit executes a task that has its data and its turn. The queue's writer has begun it.
func (t *task) submit() {
	if t.Op == backend.OpTrim {
		go t.deallocate()
		return
	}
	t.Done, t.Wanted, t.Arrived = t, t.queue.Context(), t.began
	t.medium.Submit(&t.Request)
}

// deallocate trims the ranges of a task, one after the other.
func (t *task) deallocate() {
	for entry := range slices.Chunk(t.Data[:t.listLen], wire.RangeSize) {
		off, length, _ := t.to.bytes(wire.DecodeRange(entry))
		if t.trimmed += length; t.Err == nil && length > 0 {
			t.Err = do(t.medium, &volume.Request{Op: backend.OpTrim, Off: off, Len: length, Wanted: t.queue.Context()})
		}
	}
	t.RequestDone(nil)
}

// do waits for a request.
func do(m *medium, r *volume.Request) error {
	done := make(waits.Done[volume.Request], 1)
	r.Done = done
	m.Submit(r)
	<-done
	return r.Err
}

// RequestDone implements volume.Completer.
func (t *task) RequestDone(*volume.Request) {
	if t.Op.Changes() {
		t.to.namespace.order.leave(t)
	}
	t.complete()
	t.queue.writer.Finish(t)
}

// complete turns the outcome of an executed task into its answer, and counts it.
func (t *task) complete() {
	if t.Op == backend.OpTrim {
		t.Len = t.trimmed
	}
	if t.Op == backend.OpRead && t.Err == nil {
		t.out = t.Data
	} else {
		t.releaseMemory() // a host that is slow to read its answers must not hold the reserve
	}
	if t.Err == nil {
		t.to.controller.traffic.add(t.Op, t.Len)
	} else if t.status = t.failure(); t.status == wire.Inaccessible {
		return // it has not failed, since the host repeats it
	}
	var tally gateway.Tally
	tally.Add(t.Op, t.Len, t.Err)
	t.medium.Count(&tally)
	t.medium.ObserveCommand(t.Op, t.began, volume.Now(), &t.Request)
}

// failure returns the status for the error of a request. If the volume is not here any more, that is a path error,
// after which the host repeats the command on another path or later.
func (t *task) failure() wire.Status {
	switch n := t.to.namespace; {
	case n.medium.Load() != t.medium || errors.Is(t.Err, backend.ErrClosed) || t.queue.Context().Err() != nil:
		return wire.Inaccessible
	case errors.Is(t.Err, backend.ErrStaleEpoch):
		n.Lost()
		return wire.Inaccessible
	case errors.Is(t.Err, backend.ErrReadOnly):
		return wire.WriteProtected
	case errors.Is(t.Err, backend.ErrNoSpace):
		return wire.CapacityExceeded
	case errors.Is(t.Err, volume.ErrOutOfRange):
		return wire.LBAOutOfRange
	case t.Op == backend.OpRead:
		return wire.ReadError
	}
	return wire.WriteFault
}

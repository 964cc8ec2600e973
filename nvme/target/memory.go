package target

import (
	"bytes"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// The reader must not wait for a buffer of the gateway, because writes hold buffers while their data is still further
// back on the socket. NVMe has no status for a full target either. So a command that finds no buffer goes one of two
// ways:
//
//   - A read, or a write whose data must be requested with an R2T, waits in a list without any memory.
//   - In-capsule data is copied to a reserve. The reader may wait for space there, because the commands in the reserve
//     need nothing more from any host.

// The sizes of the reserve, in bytes. A stalled volume can exhaust only the share of its own namespace.
const serverReserve, namespaceReserve = 32 << 20, 2 << 20

// tryBuffer gives the task memory for its data, unless it would have to wait or to overtake others.
func (t *task) tryBuffer() bool {
	if t.to.starved.isEmpty() {
		t.buffer = t.to.lane.TryBuffer(t.payload)
	}
	t.Data = nil
	if t.buffer != nil {
		t.useBuffer()
	}
	return t.buffer != nil
}

// useBuffer makes a new buffer the memory of the request.
func (t *task) useBuffer() {
	if t.Op == backend.OpRead {
		t.to.lane.PrepareRead(t.buffer, t.Off, t.Len)
	}
	t.Data = t.buffer.Data[:t.payload]
}

// redeem exchanges a task's voucher for memory when the data for its R2T arrives. Taking the memory that late lets
// successive writes reuse a buffer that is still in the processor's cache.
func (t *task) redeem() {
	if t.buffer == nil {
		t.buffer = t.voucher.Redeem()
		t.useBuffer()
	}
}

// keepData copies the data of a task out of the input. It fails only if the connection ends.
func (t *task) keepData() error {
	data := t.Data
	if t.buffer != nil || t.payload == 0 {
		return nil
	} else if t.tryBuffer() {
		copy(t.Data, data)
		return nil
	}
	if err := t.queue.batch.flush(); err != nil {
		return err
	}
	if err := t.to.namespace.reserve.Acquire(t.queue.Context(), t.payload); err != nil {
		return err
	}
	t.Data, t.reserved = bytes.Clone(data), true
	return nil
}

func (t *task) releaseMemory() {
	if t.buffer != nil {
		t.buffer.Release()
	} else if t.reserved {
		t.to.namespace.reserve.Release(t.payload)
	}
	t.Data, t.buffer, t.reserved = nil, nil, false
}

// starved has the tasks of an attachment that wait for a buffer, in the order of their arrival.
type starved struct {
	mu    sync.Mutex // guards tasks
	tasks []*task
}

func (s *starved) isEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.tasks) == 0
}

func (s *starved) add(t *task) {
	t.queue.writer.Begin()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tasks = append(s.tasks, t)
	if len(s.tasks) == 1 {
		go s.feed(t)
	}
}

// feed gets buffers for the waiting tasks in order, starting with t, until the list is empty.
func (s *starved) feed(t *task) {
	for t != nil {
		t.awaitBuffer()
		s.mu.Lock()
		s.tasks, t = s.tasks[1:], nil
		if len(s.tasks) > 0 {
			t = s.tasks[0]
		}
		s.mu.Unlock()
	}
}

// awaitBuffer waits for memory, and then starts a read or asks for the data of a write.
func (t *task) awaitBuffer() {
	q := t.queue
	var err error
	if t.buffer, err = t.to.lane.Buffer(q.Context(), t.payload); err != nil {
		q.Fail(err)
		t.free()
		q.writer.Drop()
	} else {
		t.useBuffer()
		if t.Op == backend.OpRead {
			t.call.Route()
		} else {
			q.writer.Finish(q.solicited.add(t))
		}
	}
}

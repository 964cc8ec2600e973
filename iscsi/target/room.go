package target

import (
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

// The gateway lends memory for payloads. The reader must not wait for it, because the data that would free memory may
// come later on the same connection. So there are three cases:
//
//   - A command that gets all its memory proceeds at once.
//   - A command that does not waits in a FIFO queue, and takes no partial memory, because two commands with a part each
//     could deadlock. After spillAfter, the first one may use the spill, a reserve that all sessions share.
//   - Unsolicited data cannot wait. If the gateway has no memory, the data goes to the spill. If that is full too, the
//     command ends with TASK SET FULL, and the initiator retries it.

// maxSpill bounds the spill of a server, in bytes. Unsolicited data gets at most half of it, because its commands may
// still have to wait for the rest of their memory. The other half is for commands that can then run to completion.
const (
	maxSpill   = 64 << 20
	maxUnasked = maxSpill / 2
	// maxOwed bounds the spill that one session holds for data that the initiator was asked for and has not sent yet.
	maxOwed = maxSpill / 4
)

// spill counts the memory that is allocated outside the gateway's limits.
type spill struct{ used atomic.Int64 }

// alloc returns n bytes, or nil if the spill would then exceed limit.
func (s *spill) alloc(n, limit int64) []byte {
	if s.used.Add(n) > limit {
		s.used.Add(-n)
		return nil
	}
	return make([]byte, n)
}

// getRoom appends memory for n more bytes to slices. It returns false, and has done nothing,
// if there is not enough.
func (t *task) getRoom(slices *[][]byte, n int64) bool {
	if n == 0 {
		return true
	}
	if t.lun.lane == nil { // the command moves parameters only
		return t.getSpill(slices, n, maxSpill)
	}
	had, held := len(*slices), len(t.buffers)
	for n > 0 {
		part := min(n, gateway.MaxBuffer)
		b := t.lun.lane.TryBuffer(part)
		if b == nil {
			clear((*slices)[had:])
			*slices = (*slices)[:had]
			for i, b := range t.buffers[held:] {
				b.Release()
				t.buffers[held+i] = nil
			}
			t.buffers = t.buffers[:held]
			return false
		}
		if off, isRead := t.command.Reads(); isRead {
			t.lun.lane.PrepareRead(b, off+int64(t.to)-n, part)
		}
		t.buffers = append(t.buffers, b)
		*slices = append(*slices, b.Data[:part])
		n -= part
	}
	return true
}

// getSpill is getRoom with memory of the spill, up to a limit.
func (t *task) getSpill(slices *[][]byte, n, limit int64) bool {
	b := t.session.server.spill.alloc(n, limit)
	if b == nil {
		return false
	}
	t.spilled += n
	*slices = append(*slices, b)
	return true
}

func (t *task) returnRoom() {
	for i, b := range t.buffers {
		b.Release()
		t.buffers[i] = nil
	}
	t.buffers = t.buffers[:0]
	if t.spilled > 0 {
		t.session.server.spill.used.Add(-t.spilled)
		t.spilled = 0
	}
}

// starved has the tasks of a session that wait for memory. session.mu guards it.
type starved struct {
	session *session
	queue   []*task
	retry   *time.Timer
	// feeding says that a goroutine is running feed. again makes it go through the queue once more.
	feeding, again bool
}

// retryRoom is how often tasks that wait look for memory which other sessions have freed.
const retryRoom = 2 * time.Millisecond

// starve queues a task.
func (s *session) starve(t *task) error {
	s.register(t, phaseStarved)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.starved.add(t)
	s.starved.arm()
	return nil
}

// add queues a task. The caller holds session.mu.
func (q *starved) add(t *task) {
	t.starved = volume.Now()
	if t.began.IsZero() {
		t.began = t.starved
	}
	q.queue = append(q.queue, t)
}

// arm schedules another call of feed if tasks are waiting. The caller holds session.mu.
func (q *starved) arm() {
	switch {
	case len(q.queue) == 0:
	case q.retry == nil:
		q.retry = time.AfterFunc(retryRoom, q.session.feed)
	default:
		q.retry.Reset(retryRoom)
	}
}

// anyStarved says whether tasks wait for memory.
func (s *session) anyStarved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.starved.queue) > 0
}

// feed gives the available memory to the waiting tasks, in the order of their arrival, and resumes them.
func (s *session) feed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := &s.starved
	if q.feeding {
		q.again = true
		return
	}
	q.feeding = true
	defer func() { q.feeding = false }()
	for q.again = true; q.again; {
		q.again = false
		for !s.ended && len(q.queue) > 0 && q.queue[0].getRest() {
			t := q.queue[0]
			q.queue[0] = nil
			q.queue = q.queue[1:]
			s.writer.Begin()
			if t.write {
				s.writer.Finish(t.nextR2T())
				continue
			}
			s.mu.Unlock()
			if t.run() {
				s.writer.Finish(t)
			}
			s.mu.Lock()
		}
	}
	q.arm()
}

// spillAfter is how long the first task in the queue waits before it may use the spill. A client's share of the
// memory may be permanently smaller than a large command, which would otherwise wait for ever.
const spillAfter = 50 * time.Millisecond

// getRest gets the memory that the task still lacks for its piece, and advances its phase.
func (t *task) getRest() bool {
	slices, next := &t.command.In, phaseExecuting
	if t.write {
		slices, next = &t.command.Out, phaseSolicited
	}
	if !t.getPiece(slices) && !t.getRestOfSpill(slices) {
		return false
	}
	t.phase = next
	return true
}

// getRestOfSpill is getRest from the spill, for a task that has waited for long.
func (t *task) getRestOfSpill(slices *[][]byte) bool {
	if volume.Now().Sub(t.starved) <= spillAfter || t.write && t.session.owed() >= maxOwed ||
		!t.getSpill(slices, int64(t.to-t.room), maxSpill) {
		return false
	}
	t.room = t.to
	return true
}

// owed returns how much of the spill is held for data that the initiator was asked for. The caller holds session.mu.
func (s *session) owed() (n int64) {
	for _, t := range s.tasks {
		if t.phase == phaseSolicited {
			n += t.spilled
		}
	}
	return n
}

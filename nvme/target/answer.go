package target

import (
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

const (
	// maxCopied is the most data that is copied into a batch for one answer. More is sent from the task's own memory.
	maxCopied = 64 << 10
	// A batch is sent when it has so many bytes or answers, so that the host can work while the reader goes on.
	batchBytes, batchAnswers = 128 << 10, 16
)

type batchMemory [batchBytes + maxCopied + 2*wire.MaxFront]byte

var batchMemories = sync.Pool{New: func() any { return new(batchMemory) }}

// batch collects the answers of the reader for one system call. It has no memory while it is empty.
type batch struct {
	out     *stream.Output
	memory  *batchMemory
	bytes   []byte
	answers int
	vectors [3][]byte
}

func (b *batch) isFull() bool { return len(b.bytes) >= batchBytes || b.answers >= batchAnswers }

func (b *batch) prepare() {
	if b.memory == nil {
		b.memory = batchMemories.Get().(*batchMemory)
		b.bytes = b.memory[:0]
	}
}

// spaceFor returns where add would put the data of a small read, so that the volume can read it straight there.
func (b *batch) spaceFor(t *task) []byte {
	b.prepare()
	front := t.queue.framing.AppendTransfer(b.bytes, wire.C2HData, 0, wire.Transfer{Len: t.Len})
	return b.memory[len(front):][:t.Len]
}

// add takes the answer to a task, and frees the task.
func (b *batch) add(t *task) error {
	defer t.free()
	b.prepare()
	b.bytes, b.answers = t.appendFront(b.bytes), b.answers+1
	if len(t.out) > maxCopied {
		return b.flush(t.out, t.appendBack(t.frame[:0]))
	}
	b.bytes = t.appendBack(append(b.bytes, t.out...)) // data that is in place already is not moved
	return nil
}

// flush sends the batch, and more bytes behind it.
func (b *batch) flush(more ...[]byte) (err error) {
	if len(b.bytes) > 0 {
		err = b.out.Write(append(append(b.vectors[:0], b.bytes), more...))
	}
	if b.memory != nil {
		batchMemories.Put(b.memory)
	}
	*b = batch{out: b.out}
	return err
}

// appendFront appends what precedes the data of the task's answer.
func (t *task) appendFront(b []byte) []byte {
	if len(t.out) == 0 {
		return b
	}
	return t.queue.framing.AppendTransfer(b, wire.C2HData, wire.FlagLast, wire.Transfer{CommandID: t.id, Len: int64(len(t.out))})
}

// appendBack appends what follows the data of the task's answer. From then on, the host may reuse the task's queue
// entry.
func (t *task) appendBack(b []byte) []byte {
	q := t.queue
	if t.asksFor.Len > 0 {
		return q.framing.AppendTransfer(b, wire.R2T, 0, t.asksFor)
	}
	q.answered.Add(1)
	return q.framing.AppendCompletion(q.framing.AppendDigest(b, t.out),
		wire.Completion{Result: t.result, Head: uint16(q.taken.Load() % q.entries), Queue: q.id, CommandID: t.id, Status: t.status})
}

// gather returns the bytes of some answers. The caller has the lock of Out.
func (q *queue) gather(tasks ...*task) [][]byte {
	q.vectors = slices.Grow(q.vectors[:0], 3*len(tasks))
	for _, t := range tasks {
		if len(t.out) > 0 {
			q.vectors = append(q.vectors, t.appendFront(t.frame[:0]), t.out)
		}
		q.vectors = append(q.vectors, t.appendBack(t.frame[wire.MaxFront:wire.MaxFront]))
	}
	return q.vectors
}

// sent unlocks Out after a write, and frees the tasks.
func (q *queue) sent(err error, tasks ...*task) {
	clear(q.vectors)
	q.Out.Unlock()
	if err != nil {
		q.Fail(err)
	}
	for _, t := range tasks {
		t.free()
	}
}

// Send implements stream.Answers.
func (q *queue) Send(tasks []*task) {
	q.Out.Lock()
	q.sent(q.Out.WriteLocked(q.gather(tasks...)), tasks...)
}

// SendNow implements stream.Answers.
func (q *queue) SendNow(t *task) stream.Sending {
	if len(t.out) > maxCopied || !q.Out.TryLock() {
		return stream.Declined
	}
	all, err := q.Out.WriteNow(q.gather(t))
	if !all && err == nil {
		return stream.Begun
	}
	q.sent(err, t)
	return stream.Sent
}

// SendRest implements stream.Answers.
func (q *queue) SendRest(t *task) { q.sent(q.Out.WriteRest(), t) }

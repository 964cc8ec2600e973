package target

import (
	"time"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

const (
	// arenaSize is the size of the buffer for the answers of one batch's small reads.
	arenaSize = 256 << 10
	// arenaRead is the largest read that is served straight into the arena.
	arenaRead = 64 << 10
	// batchBytes is the size at which a batch is sent even if more commands are buffered, so that the initiator does not
	// wait too long for its first answer.
	batchBytes = 256 << 10
	// timedBatches is the sampling rate for latency: one batch in so many is timed.
	timedBatches = 8
)

// batch has the answers that the reader has made and not sent yet.
type batch struct {
	arena   *gateway.Buffer
	used    int
	replies []reply
	bytes   int
	timed   time.Time // when its first command came, zero for a batch that is not timed
}

// frame returns memory in the arena for the answer of a read, or nil. It returns the same memory again until commit is
// called.
func (b *batch) frame(l *lun, size int) []byte {
	if b.arena == nil {
		if l.lane == nil {
			return nil
		}
		b.arena = l.lane.TryBuffer(arenaSize)
		if b.arena == nil {
			return nil
		}
	}
	if b.used+size > len(b.arena.Data) {
		return nil
	}
	return b.arena.Data[b.used : b.used+size]
}

func (b *batch) commit(size int) { b.used += size }

// add appends an answer of about n bytes.
func (b *batch) add(r reply, n int) {
	b.replies = append(b.replies, r)
	b.bytes += n
}

// answer adds an answer, and sends the batch if it is large.
func (s *session) answer(r reply, n int) error {
	s.batch.add(r, n)
	if s.batch.bytes >= batchBytes {
		return s.flush()
	}
	return nil
}

// flush sends the batch and releases its memory.
func (s *session) flush() error {
	var err error
	if len(s.batch.replies) > 0 {
		err = s.sender.send(s.batch.replies)
	}
	s.batch.release()
	return err
}

// release frees the batch's memory and its replies.
func (b *batch) release() {
	if b.arena != nil {
		b.arena.Release()
		b.arena = nil
	}
	for i, r := range b.replies {
		r.sent()
		b.replies[i] = nil
	}
	b.replies, b.bytes, b.used, b.timed = b.replies[:0], 0, 0, time.Time{}
}

// arrived returns when the commands of the batch arrived. It is zero for most batches, because reading the clock is
// slow.
func (s *session) arrived() time.Time {
	if len(s.batch.replies) == 0 {
		s.answered++
		if s.answered%timedBatches == 1 {
			s.batch.timed = volume.Now()
		}
	}
	return s.batch.timed
}

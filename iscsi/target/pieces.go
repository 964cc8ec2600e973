package target

import (
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// maxPiece is the most data that is moved at once, which is half of the memory that one client may have. Longer commands
// are executed in pieces:
//
//	┌─► room for a piece ─► [R2T, Data-Out] ─► Execute ─► [Data-In] ─┐
//	└──────────── back in the queue, behind all others ◄─────────────┘
//
// A command holds no memory while it is in the queue, so long commands neither delay short ones nor deadlock with each
// other. An aborted long write may be partly written. A command of up to maxPiece gets memory for all its data at once,
// and is written when all of it has arrived.
const maxPiece = gateway.ClientMaxBytes / 2

// getPiece gets the memory that the next piece still lacks. When memory is short, it makes the pieces of a long command
// smaller.
func (t *task) getPiece(slices *[][]byte) bool {
	for n := uint32(maxPiece); n >= gateway.MaxBuffer; n /= 2 {
		t.to = min(t.from+n, t.need)
		if t.getRoom(slices, int64(t.to-t.room)) {
			t.room = t.to
			return true
		}
		if t.need <= maxPiece {
			break
		}
	}
	return false
}

// more reports whether the present piece has succeeded and another one follows.
func (t *task) more() bool {
	return t.to < t.need && t.command.Status == scsi.Good && !t.command.Aborted
}

// nextPiece queues a task for its next piece. The caller must call feed later. nextPiece returns false if the task was
// aborted meanwhile; the task then gets no answer.
func (s *session) nextPiece(t *task) bool {
	t.returnRoom()
	c := &t.command
	clear(c.In)
	clear(c.Out)
	c.In, c.Out = c.In[:0], c.Out[:0]
	t.from, t.room = t.to, t.to
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || len(t.waiters) > 0 {
		c.Aborted = true
		if !t.immediate {
			s.sender.maxCmdSN.Add(1)
		}
		return false
	}
	t.phase = phaseStarved
	s.starved.add(t)
	return true
}

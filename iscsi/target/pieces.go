package target

import (
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// maxPiece is the most that is moved at once: half of the memory that one client may have. Longer
// commands are executed in pieces:
//
//	┌─► room for a piece ─► [R2T, Data-Out] ─► Execute ─► [Data-In] ─┐
//	└──────────── back in the queue, behind all others ◄─────────────┘
//
// A command has no memory while it is in the queue. So a few long ones do not keep short ones
// waiting, and no two wait for each other. Commands of up to maxPiece get memory for all of their
// data at once, and are written when all of it has come.
const maxPiece = gateway.ClientMaxBytes / 2

// getPiece gets the memory that the next piece still lacks. If there is little, the pieces of
// a long command are shorter.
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

// more says that a piece is done and others follow.
func (t *task) more() bool {
	return t.to < t.need && t.command.Status == scsi.Good && !t.command.Aborted
}

// nextPiece queues a task for its next piece. The caller calls feed later. It returns false if the
// task was aborted meanwhile, and gets no answer.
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

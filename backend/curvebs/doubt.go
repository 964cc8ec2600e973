package curvebs

import (
	"errors"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
)

const (
	// settleTime is how long a write that was cancelled may still be answered before its connection is reset. A
	// reset costs all other writes on the connection their answers.
	settleTime = 500 * time.Millisecond
	// silence is after how long without any answer a chunkserver counts as hung or cut off.
	silence = time.Second
)

// writeRange identifies a write by its range. seq is the same each time the write is sent.
type writeRange struct {
	chunk    backend.ChunkID
	off, end int64
	seq      uint64
}

// unansweredWrite is a write that a chunkserver has not answered, and may still apply if it becomes the leader again.
//
// Later writes of the same blocks wait while that chunkserver answers other calls. If it is silent they proceed,
// because a machine without power would otherwise stop the volume. A silent chunkserver cannot lead before it reads its
// connections again, and the new epoch is waiting on them by then.
type unansweredWrite struct {
	writeRange
	gate  *gate
	epoch uint64
}

// follows reports whether w overlaps d and is a different write, so that a late copy of d could undo it.
func (w writeRange) follows(d *unansweredWrite) bool {
	return w.chunk == d.chunk && w.off < d.end && d.off < w.end && w.seq != d.seq
}

// noteUnanswered records a write that was sent with an epoch and has no answer. It waits briefly in the background for a late
// answer. If none comes, the connection is reset and the epoch must be raised before s gets another write.
func (f *fence) noteUnanswered(s *server, w writeRange, epoch uint64, conn *brpc.Conn, call *brpc.Call) {
	f.mu.Lock()
	defer f.mu.Unlock()
	d, timeout := &unansweredWrite{w, f.gateLocked(s), epoch}, time.Duration(0)
	if conn.SilentFor() < silence {
		f.unansweredWrites, timeout = append(f.unansweredWrites, d), settleTime
	}
	d.gate.unsettled++
	f.life.start(func() {
		answered := conn.Settle(call, timeout)
		f.mu.Lock()
		defer f.mu.Unlock()
		d.gate.unsettled--
		if answered || f.retired {
			f.unansweredWrites = slices.DeleteFunc(f.unansweredWrites, func(other *unansweredWrite) bool { return other == d })
		} else {
			d.gate.unansweredEpoch = max(d.gate.unansweredEpoch, epoch)
			f.tellLocked(s)
		}
		f.changed.Wake()
	})
}

// dropUnansweredLocked is called after an attempt to tell a chunkserver the epoch. It drops that server's doubts if the
// server is away, and those whose epoch is below the one that it has confirmed.
func (f *fence) dropUnansweredLocked(g *gate) {
	away := g.err != nil && !errors.Is(g.err, backend.ErrUnreachable) // ErrUnreachable comes from the MDS, not the chunkserver
	f.unansweredWrites = slices.DeleteFunc(f.unansweredWrites, func(d *unansweredWrite) bool { return d.gate == g && (away || g.told > d.epoch) })
}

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

// written is the range of a write. seq is the same each time the write is sent.
type written struct {
	chunk    backend.ChunkID
	off, end int64
	seq      uint64
}

// doubt is a write that a chunkserver has not answered, and may still apply if it comes to lead again.
//
// Later writes of its blocks wait for as long as that chunkserver answers other calls. If it is silent they go
// on, or a machine that has lost its power would stop the volume. Such a chunkserver cannot lead before it has
// read its connections again, and they have the new epoch by then.
type doubt struct {
	written
	gate  *gate
	epoch uint64
}

// follows says whether a late copy of d could undo w.
func (w written) follows(d *doubt) bool {
	return w.chunk == d.chunk && w.off < d.end && d.off < w.end && w.seq != d.seq
}

// doubt notes a write that was sent under an epoch, and has no answer.
func (f *fence) doubt(s *server, w written, epoch uint64, conn *brpc.Conn, call *brpc.Call) {
	f.mu.Lock()
	defer f.mu.Unlock()
	d, timeout := &doubt{w, f.gateLocked(s), epoch}, time.Duration(0)
	if conn.SilentFor() < silence {
		f.doubts, timeout = append(f.doubts, d), settleTime
	}
	d.gate.unsettled++
	f.life.start(func() {
		answered := conn.Settle(call, timeout)
		f.mu.Lock()
		defer f.mu.Unlock()
		d.gate.unsettled--
		if answered || f.retired {
			f.doubts = slices.DeleteFunc(f.doubts, func(other *doubt) bool { return other == d })
		} else {
			d.gate.doubted = max(d.gate.doubted, epoch)
			f.tellLocked(s)
		}
		f.changed.Wake()
	})
}

// dropDoubtsLocked is called after an attempt to tell a chunkserver the epoch.
func (f *fence) dropDoubtsLocked(g *gate) {
	away := g.err != nil && !errors.Is(g.err, backend.ErrUnreachable) // which is the error of the MDS
	f.doubts = slices.DeleteFunc(f.doubts, func(d *doubt) bool { return d.gate == g && (away || g.told > d.epoch) })
}

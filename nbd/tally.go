package nbd

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

// timedBatches says that only one batch in this many is timed. Where reading the clock takes a system call, it costs as
// much as the IO itself.
const timedBatches = 8

// tallies counts the requests that the reader has served inline since its last report. The reader's goroutine owns it.
type tallies struct {
	tally gateway.Tally
	// open is set if there were requests since the last report.
	open bool
	// began is when the first of them came, zero in batches that are not timed.
	began   time.Time
	batches int
	// read is when the requests that are being served were read, zero while it is not
	// needed.
	read time.Time
	// count has, for each operation, the number of requests whose latency was not reported yet.
	count [int(backend.OpFlush) + 1]int
	// lastBegan and lastEnded are the times of the last batch that was timed.
	lastBegan, lastEnded time.Time
}

// begin notes that a request came.
func (s *tallies) begin() {
	if s.open {
		return
	}
	s.open = true
	s.batches++
	if s.batches%timedBatches == 1 {
		s.began = s.arrived()
	}
}

// nextRead notes that the next requests come from a new read.
func (s *tallies) nextRead() { s.read = time.Time{} }

// arrived is when the requests that are being served were read.
func (s *tallies) arrived() time.Time {
	if s.read.IsZero() {
		s.read = volume.Now()
	}
	return s.read
}

func (s *tallies) add(op backend.OpKind, bytes int64, err error) {
	s.count[op]++
	s.tally.Add(op, bytes, err)
}

// report adds the counts to the handle's. The latency of a request is that of its batch, since
// the replies go out together. Requests of batches that are not timed get the latency of the
// next timed one.
func (s *tallies) report(h *gateway.Handle) {
	if !s.open {
		return
	}
	s.open = false
	h.Count(&s.tally)
	if s.began.IsZero() {
		return
	}
	s.lastBegan, s.lastEnded, s.began = s.began, volume.Now(), time.Time{}
	s.observe(h)
}

func (s *tallies) observe(h *gateway.Handle) {
	for op, n := range s.count {
		for range n {
			h.ObserveCommand(backend.OpKind(op), s.lastBegan, s.lastEnded, nil)
		}
	}
	s.count = [len(s.count)]int{}
}

// close reports the rest.
func (s *tallies) close(h *gateway.Handle) {
	s.report(h)
	s.observe(h)
}

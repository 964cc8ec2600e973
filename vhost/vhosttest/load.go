package vhosttest

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// Load is random reads or writes. Each queue needs Depth times Size bytes of the guest's memory for payloads.
type Load struct {
	Write bool
	// Size is that of a request, and Span that of the part of the disk that they go to, in bytes.
	Size, Span int
	Depth      int
	For        time.Duration
	// Latency, if set, gets that of each request.
	Latency func(time.Duration)
}

// Run keeps the queue at the depth of a load, and returns the requests per second. A request that fails ends it.
func (q *Queue) Run(l Load) (perSecond float64, _ error) {
	sent, began, done := make([]time.Time, l.Depth), time.Now(), 0
	now, data := began, make([]Span, 1)
	add := func(slot int) {
		data[0] = Span{q.guest.DataAt + (q.index*l.Depth+slot)*l.Size, l.Size}
		r := Request{Sector: uint64(rand.IntN(l.Span/l.Size) * l.Size / wire.SectorSize), Data: data}
		sent[slot] = now
		if l.Write {
			r.Type = wire.TypeWrite
		}
		q.Add(slot, r)
	}
	for slot := range l.Depth {
		add(slot)
	}
	for open := l.Depth; open > 0; done++ {
		isFirst := !q.HasAnswer() || done%l.Depth == 0
		if isFirst {
			q.Show()
		}
		answer, err := q.Await(Timeout)
		if err != nil || answer.Status != wire.StatusOK {
			return 0, fmt.Errorf("request %d has the status %d: %w", done, answer.Status, err)
		}
		if isFirst || l.Latency != nil {
			now = time.Now()
		}
		if l.Latency != nil {
			l.Latency(now.Sub(sent[answer.Slot]))
		}
		if now.Sub(began) < l.For {
			add(answer.Slot)
		} else {
			open--
		}
	}
	return float64(done) / time.Since(began).Seconds(), nil
}

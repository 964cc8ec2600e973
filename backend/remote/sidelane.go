package remote

import (
	"context"
	"math"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// One goroutine at each end of a stream copies and encrypts all of its data, so a stream carries no more than one core can,
// which is less than a fast disk reads. A client that has the cores therefore spreads deep reads over side lanes: further
// streams to the same chunkserver, which are opened under such a load and closed when they fall silent. They only add
// speed. A chunkserver may refuse them, and the end of one costs only the reads that it had in flight. Changes stay on the
// copyset's own lane, which keeps their order.

const (
	maxSideLanes = 7
	// A lane is busy with busyOps operations in flight, or with so many that they would be busyBytes at the size of the next
	// one. With fewer, sharing system calls saves more than another core adds.
	busyOps   = 16
	busyBytes = 1 << 20
)

// sideLanesFor leaves half of the cores to the front ends.
func sideLanesFor(cores int) int { return min(max(cores/2-1, 0), maxSideLanes) }

type sideLane struct {
	*lane
	// wanted has a token when a read has come from a busy lane.
	wanted chan struct{}
}

func newSideLane(s *server) sideLane {
	l := newLane(s)
	l.state = laneDown
	return sideLane{l, make(chan struct{}, 1)}
}

// load returns how many requests have no reply, and whether the lane has a stream.
func (l *lane) load() (requests int, up bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slots.used, l.state == laneUp
}

// laneForRead stays with one lane until that is busy, and then takes the next one that is not, or else the least busy one. So
// the lanes get equal shares, in bursts that share system calls.
func (s *server) laneForRead(own *lane, bytes int64) *lane {
	best, least := own, math.MaxInt32
	lanes, first := len(s.sides)+1, int(s.turn.Load())
	for i := range lanes {
		l, turn := own, (first+i)%lanes
		if turn > 0 {
			l = s.sides[turn-1].lane
		}
		switch requests, up := l.load(); {
		case turn > 0 && !up:
			if least < math.MaxInt32 { // Another lane was busy.
				waits.Wake(s.sides[turn-1].wanted)
			}
		case requests < busyOps && int64(requests)*bytes < busyBytes:
			s.turn.Store(int32(turn))
			return l
		case requests < least:
			best, least = l, requests
		}
	}
	return best
}

// keepSide gives a side lane a stream whenever it is wanted, until the link ends.
func (k *link) keepSide(l sideLane) {
	for range waits.Each(k.life, l.wanted) {
		if err := k.serveSide(l); err != nil {
			k.s.c.log.Debug("no further stream to the chunkserver", "server", k.s.id, "err", err)
			waits.Sleep(k.life, wantedFor)
		}
	}
}

// serveSide returns when the stream has ended. It returns an error only if it could not open one.
func (k *link) serveSide(l sideLane) error {
	life, end := context.WithCancel(k.life)
	defer end()
	limit, cancel := timing.Within(life, k.s.c.where, k.s.c.opts.ConnectTimeout)
	defer cancel()
	opened := context.AfterFunc(limit, end)
	st, _, err := k.openStream(limit, life, true)
	opened()
	if err != nil {
		return err
	}

	l.up(st.Stream, st.encrypted)
	var running sync.WaitGroup
	running.Go(func() { l.send(life) })
	running.Go(func() {
		defer end()
		_ = k.receive(l.lane, st) // If the server is lost, its own lanes report that.
	})
	for range waits.Ticks(life, watchEvery) {
		if st.silent.Add(1) == giveUpAfter {
			end()
		}
	}
	running.Wait()
	select {
	case <-l.wanted: // It is from before the stream was open.
	default:
	}
	l.down(errLostUnsent)
	return nil
}

// allLanes returns the lanes of the copysets, and the side lanes.
func (s *server) allLanes() []*lane {
	all := slices.Clip(s.lanes)
	for _, side := range s.sides {
		all = append(all, side.lane)
	}
	return all
}

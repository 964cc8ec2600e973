package chunkserver

import (
	"math"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// loadMemory is the time over which the load of a copyset is averaged.
const loadMemory = time.Minute

// loads has a moving average of the client operations per second of each copyset. The MDS uses it to balance the
// leaderships.
type loads struct {
	mu        sync.Mutex // guards the fields below
	at        time.Time
	counted   map[backend.CopysetID]int64
	perSecond map[backend.CopysetID]float64
}

// update takes each copyset's total number of operations so far.
func (l *loads) update(now time.Time, operations map[backend.CopysetID]int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	took := now.Sub(l.at).Seconds()
	keep := math.Exp(-took / loadMemory.Seconds())
	next := make(map[backend.CopysetID]float64, len(operations))
	for id, n := range operations {
		if before, known := l.counted[id]; known && n >= before && took > 0 {
			next[id] = keep*l.perSecond[id] + (1-keep)*float64(n-before)/took
		}
	}
	l.at, l.counted, l.perSecond = now, operations, next
}

func (l *loads) of(id backend.CopysetID) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.perSecond[id]
}

package volume

import (
	"sync"
	"sync/atomic"
	"time"
)

// inflight lists the submitted requests that are not complete, in order of submission.
type inflight struct {
	mu           sync.Mutex // guards all below, and the links of the requests
	first, last  *Request
	requestCount int
	added        uint64
}

func (l *inflight) add(r *Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r.older, r.newer = l.last, nil
	if l.last != nil {
		l.last.newer = r
	} else {
		l.first = r
	}
	l.last = r
	l.requestCount++
	l.added++
	r.number = l.added
}

// lastNumber returns the number of the request that was added last.
func (l *inflight) lastNumber() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.added
}

// hasUpTo says whether any request with at most this number is incomplete.
func (l *inflight) hasUpTo(number uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first != nil && l.first.number <= number
}

func (l *inflight) remove(r *Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.older != nil {
		r.older.newer = r.newer
	} else {
		l.first = r.newer
	}
	if r.newer != nil {
		r.newer.older = r.older
	} else {
		l.last = r.older
	}
	r.older, r.newer = nil, nil
	l.requestCount--
}

func (l *inflight) oldest() (int, time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.first == nil {
		return 0, 0
	}
	return l.requestCount, time.Since(l.first.Arrived)
}

// hold notes that a request begins to wait for the volume's QoS limits.
func (l *inflight) hold(r *Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r.heldSince = time.Now()
}

// letGo notes that a request has passed the volume's QoS limits.
func (l *inflight) letGo(r *Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r.heldSince, r.heldFor = time.Time{}, r.heldFor+time.Since(r.heldSince)
}

// longestWait returns the longest time that a request has waited for anything but the volume's QoS limits.
func (l *inflight) longestWait() (longest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for r := l.first; r != nil; r = r.newer {
		if r.heldSince.IsZero() {
			longest = max(longest, now.Sub(r.Arrived)-r.heldFor)
		}
	}
	return longest
}

// gate counts the calls and requests in flight, and refuses new ones once the volume is closing.
type gate struct {
	state   atomic.Int64  // closedBit, and the count in the lower bits
	drained chan struct{} // closed when the gate is closed and the count is 0
	drain   sync.Once     // an enter that is refused also exits, and so can reach 0 again
}

const closedBit = 1 << 62

// enter counts a request, unless the volume is closing. Every success needs one exit.
func (g *gate) enter() bool {
	if g.state.Add(1)&closedBit == 0 {
		return true
	}
	g.exit()
	return false
}

func (g *gate) exit() {
	if g.state.Add(-1) == closedBit {
		g.signalDrained()
	}
}

// close returns false if the gate was closed already.
func (g *gate) close() bool {
	before := g.state.Or(closedBit)
	if before == 0 {
		g.signalDrained()
	}
	return before&closedBit == 0
}

func (g *gate) signalDrained() { g.drain.Do(func() { close(g.drained) }) }

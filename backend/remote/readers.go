package remote

import (
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// A read's home is the replica on this machine, or else the leader. The read goes elsewhere only if its home
//
//   - has reads that are overdue,
//   - has been much slower than another replica, or
//   - is busy, while another replica has far fewer reads.
//
// A replica that seems slow gets one read in probeEvery, so that its recovery is noticed.

const (
	// A chunkserver is busy with deepReads large reads, which need a worker each, or with deepSmallReads small ones.
	deepReads      = 16
	deepSmallReads = 64
	// A replica is much slower than another if it takes slowFactor times as long, and slowMargin more.
	slowFactor = 4
	slowMargin = 2 * time.Millisecond
	probeEvery = time.Second
	// minTimeout is above the delays of the scheduler and of a solid-state disk.
	minTimeout = 3 * time.Millisecond
	// largeRead is the size above which the time of a read depends on its size.
	largeRead = 32 << 10
)

var _ backend.Readers = (*Chunks)(nil)

// readLoad is what the client knows of the reads at one server.
type readLoad struct {
	// inFlight counts the reads without a reply, including cancelled ones. overdue counts those past their timeout.
	inFlight, overdue atomic.Int32
	small, large      latency
}

func (r *readLoad) latency(bytes int64) *latency {
	if bytes > largeRead {
		return &r.large
	}
	return &r.small
}

// latency describes how long reads have taken. Concurrent updates may lose a sample, which does no harm.
type latency struct {
	// mean is a moving mean. peak is the longest of the last few hundred, but one sample at most doubles it.
	mean, peak duration
	// asked and answered are the times of the last read and the last reply, by Chunks.now.
	asked, answered duration
}

type duration struct{ ns atomic.Int64 }

func (d *duration) load() time.Duration   { return time.Duration(d.ns.Load()) }
func (d *duration) store(v time.Duration) { d.ns.Store(int64(v)) }

// now is a monotonic clock that is never below probeEvery, so that a time of 0 is long ago.
func (c *Chunks) now() time.Duration { return time.Since(c.created) + probeEvery }

// note adds the sample of a read that was sent at some time.
func (l *latency) note(sent, now time.Duration) {
	took, mean, peak := now-sent, l.mean.load(), l.peak.load()
	if now-l.answered.load() >= probeEvery/2 { // The mean is out of date.
		mean = took
	}
	l.mean.store(mean + (took-mean)/8)
	l.peak.store(max(peak-peak/256, min(took, l.timeout())))
	l.answered.store(now)
}

func (l *latency) timeout() time.Duration { return max(minTimeout, 2*l.peak.load()) }

// expected returns the time that a read will probably take, or 0 if it is time for a probe.
func (l *latency) expected(now time.Duration) time.Duration {
	if now-l.asked.load() >= probeEvery {
		return 0
	}
	return l.mean.load()
}

func isMuchSlower(a, b time.Duration) bool { return a > slowFactor*b+slowMargin }

// ChooseReader implements backend.Readers.
func (c *Chunks) ChooseReader(leader backend.ServerID, peers []backend.ServerID, failed backend.ServerID, bytes int64) (backend.ServerID, time.Duration) {
	var room [8]*server
	able := c.ableToRead(room[:0], leader, peers, failed)
	if len(able) == 0 {
		return leader, 0
	}
	home := able[0]
	for _, s := range able {
		if s.isNear() && !home.isNear() {
			home = s
		}
	}
	if len(able) == 1 && home.id == leader {
		return leader, 0 // No other replica could take over.
	}
	own := home.reads.latency(bytes)
	depth, overdue := home.reads.inFlight.Load(), home.reads.overdue.Load() > 0
	busy := depth >= deepSmallReads || depth >= deepReads && bytes > largeRead
	if !busy && !overdue && own.mean.load() <= slowMargin {
		return home.id, own.timeout()
	}
	now := c.now()
	other := bestReader(able, home, bytes, now)
	if other == nil {
		return home.id, own.timeout()
	}
	theirs := other.reads.latency(bytes)
	// A probe of a slow replica gets the other one's timeout.
	timeout := min(own.timeout(), theirs.timeout())
	switch {
	case overdue:
		return other.id, theirs.timeout()
	case isMuchSlower(own.expected(now), theirs.expected(now)):
		return other.id, timeout
	case isMuchSlower(own.mean.load(), theirs.mean.load()) && own.expected(now) == 0:
		return home.id, timeout
	case busy && 2*other.reads.inFlight.Load() < depth && !isMuchSlower(theirs.expected(now), own.mean.load()):
		return other.id, own.timeout()
	}
	return home.id, own.timeout()
}

// ableToRead appends the replicas that may serve a read, the leader first.
func (c *Chunks) ableToRead(able []*server, leader backend.ServerID, peers []backend.ServerID, failed backend.ServerID) []*server {
	if s := c.server(leader); s != nil && leader != failed {
		able = append(able, s)
	}
	for _, id := range peers {
		switch s := c.server(id); {
		case s == nil || id == leader || id == failed:
		case s.offer.Load() != nil:
			able = append(able, s)
		case time.Since(time.Unix(0, s.lastUse.Load())) > wantedFor/2:
			s.connectSoon()
		}
	}
	return able
}

// bestReader returns the replica other than home whose queue would end first, or nil if all have overdue reads.
func bestReader(able []*server, home *server, bytes int64, now time.Duration) (best *server) {
	var least time.Duration
	for _, s := range able {
		cost := (s.reads.latency(bytes).expected(now) + 1) * time.Duration(s.reads.inFlight.Load()+1)
		if s != home && s.reads.overdue.Load() == 0 && (best == nil || cost < least) {
			best, least = s, cost
		}
	}
	return best
}

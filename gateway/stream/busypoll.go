package stream

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// Sleeping on a socket and waking up costs 10-20 us of CPU and as much latency. Trying the read
// again costs 0.3 us. So a reader that expects the next bytes soon tries for a while before it
// sleeps:
//
//   - in the middle of a payload, which the client is copying;
//   - when requests come one at a time: a client at queue depth 1 sends the next one some
//     10-20 us after its answer. With more in flight, the reader would only take CPU from the
//     client, which is busy sending.
//
// Measured at 4k, depth 1: 1.75 times the IOPS, with less CPU for each. With a client that takes
// longer, the connection learns to sleep at once. On a machine with one processor the reader
// always sleeps at once, as the client needs the processor.

const (
	// payloadSpins is some 10 us of trying.
	payloadSpins = 50
	// depthOneSpins is some 20 us, with the processor offered to others each time.
	depthOneSpins = 60
	// depthOneSingles in a row make a client one of depth 1.
	depthOneSingles = 16
	// toleratedMisses in a row change nothing; each further one halves the patience.
	toleratedMisses = 3
	// After retryMisses misses the patience is restored, for another chance.
	retryMisses = 64
)

// several: there are several processors.
var several = runtime.NumCPU() > 1

// busyPoll learns whether waiting awake for the next request pays off. The zero
// value sleeps at once until it learns otherwise.
type busyPoll struct {
	spinLimit int // tries before sleeping
	misses    int // in a row
}

// nextSpins returns how many tries are worth while. It yields the processor, as the client may
// need it to send the next request.
func (p *busyPoll) nextSpins() int {
	if p.spinLimit > 0 {
		_, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
	}
	return p.spinLimit
}

// learn notes the outcome of a wait: hit says that the reader did not sleep.
func (p *busyPoll) learn(hit bool) {
	if hit {
		p.misses, p.spinLimit = 0, depthOneSpins
		return
	}
	p.misses++
	switch {
	case p.misses%retryMisses == 0:
		p.spinLimit = depthOneSpins
	case p.misses > toleratedMisses:
		p.spinLimit /= 2
	}
}

// Spinner is the same polling for a front end whose requests come through memory. The zero value is ready.
type Spinner struct{ poll busyPoll }

// Await polls for the next request for as long as that has paid off lately, and returns whether it came.
func (s *Spinner) Await(came func() bool) bool {
	hit := false
	for spins := 0; several && !hit && spins < s.poll.nextSpins(); spins++ {
		hit = came()
	}
	s.poll.learn(hit)
	return hit
}

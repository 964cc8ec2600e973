package stream

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// Sleeping on a socket and waking up costs 10-20 us of CPU and as much latency, while retrying a nonblocking read costs
// 0.3 us. So a reader that expects the next bytes soon polls for a while before it sleeps:
//
//   - in the middle of a payload, which the client is copying;
//   - when requests come one at a time: a client at queue depth 1 sends the next one some
//     10-20 us after its answer. With more in flight, the reader would only take CPU from the
//     client, which is busy sending.
//
// With a client that takes longer, the connection learns to sleep at once. On a machine with one processor the reader
// never polls, because the client needs that processor.

const (
	// payloadSpins is about 10 us of polling.
	payloadSpins = 50
	// depthOneSpins is about 20 us of polling, yielding the processor after each try.
	depthOneSpins = 60
	// depthOneSingles is how many batches in a row must have a single request before the client counts as one of depth
	// 1.
	depthOneSingles = 16
	// toleratedMisses is how many polls in a row may fail without effect. Each further miss halves the spin limit.
	toleratedMisses = 3
	// retryMisses is the number of misses after which the spin limit is restored, in case the client has become faster.
	retryMisses = 64
)

// multiCore says that the machine has more than one processor.
var multiCore = runtime.NumCPU() > 1

// busyPoll learns whether polling for the next request pays off. The zero value does not poll until it learns
// otherwise. It belongs to one goroutine.
type busyPoll struct {
	spinLimit int // tries before sleeping
	misses    int // in a row
}

// nextSpins returns the spin limit. Unless that is 0 it also yields the processor, which the client may need to send
// the next request.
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

// Await polls came up to the learned spin limit, and reports whether a request has arrived.
func (s *Spinner) Await(came func() bool) bool {
	hit := false
	for spins := 0; multiCore && !hit && spins < s.poll.nextSpins(); spins++ {
		hit = came()
	}
	s.poll.learn(hit)
	return hit
}

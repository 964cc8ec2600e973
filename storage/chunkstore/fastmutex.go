package chunkstore

// This file has locks for the IO path that do not stop the virtual time of a simulation.

import (
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// fastMutex is a sync.Mutex that may be held during disk IO, for paths on which a waits.Mutex would cost too much. A
// goroutine that waits for a plain sync.Mutex would stop the virtual time of a simulated cluster. So in a simulation,
// and only there, Lock polls and sleeps.
type fastMutex struct{ sync.Mutex }

// Lock waits for the lock.
func (m *fastMutex) Lock() {
	if planted.Simulating() {
		poll(m.TryLock)
		return
	}
	m.Mutex.Lock()
}

// fastRWMutex is to a sync.RWMutex what fastMutex is to a sync.Mutex.
type fastRWMutex struct{ sync.RWMutex }

// Lock waits for the exclusive lock.
func (m *fastRWMutex) Lock() {
	if planted.Simulating() {
		poll(m.TryLock)
		return
	}
	m.RWMutex.Lock()
}

// rLock waits for a shared lock.
func (m *fastRWMutex) rLock() {
	if planted.Simulating() {
		poll(m.TryRLock)
		return
	}
	m.RWMutex.RLock()
}

func poll(try func() bool) {
	for n := 0; !try(); n++ {
		time.Sleep(timing.Backoff{First: 10 * time.Microsecond, Last: 100 * time.Millisecond}.At(n))
	}
}

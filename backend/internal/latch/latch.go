// Package latch has a mutex for locks that are held during waits for a disk or the network. Unlike with a
// sync.Mutex, the virtual time of testing/synctest goes on while a goroutine waits for it, so the simulation of
// a cluster does not stand still.
package latch

import "sync"

// Mutex is a mutual exclusion lock. Waiting goroutines get it in the order of their arrival. The zero value is
// unlocked.
type Mutex struct {
	mu    sync.Mutex
	freed sync.Cond
	// next is the ticket of the next goroutine that arrives, served that of the holder.
	next, served uint64
}

// Lock waits for the lock.
func (m *Mutex) Lock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.freed.L == nil {
		m.freed.L = &m.mu
	}
	ticket := m.next
	for m.next++; ticket != m.served; {
		m.freed.Wait()
	}
}

// TryLock takes the lock if it is free, and says whether it did.
func (m *Mutex) TryLock() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.next != m.served {
		return false
	}
	m.next++
	return true
}

// Unlock releases the lock.
func (m *Mutex) Unlock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.served++
	m.freed.Broadcast()
}

package waits

import (
	"context"
	"sync"
)

// Mutex is a lock that is held during waits for a disk or the network. Unlike with a sync.Mutex, a goroutine can give
// up waiting for it, and the virtual time of testing/synctest goes on meanwhile. Goroutines get it in the order of
// their arrival. The zero value is unlocked.
type Mutex struct {
	once sync.Once
	held chan struct{}
}

func (m *Mutex) slot() chan struct{} {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	return m.held
}

// Lock waits for the lock.
func (m *Mutex) Lock() { m.slot() <- struct{}{} }

// Acquire waits for the lock. It returns false, without the lock, if ctx ends first.
func (m *Mutex) Acquire(ctx context.Context) bool {
	select {
	case m.slot() <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// TryLock takes the lock if it is free, and says whether it did.
func (m *Mutex) TryLock() bool {
	select {
	case m.slot() <- struct{}{}:
		return true
	default:
		return false
	}
}

// Unlock releases the lock.
func (m *Mutex) Unlock() { <-m.held }

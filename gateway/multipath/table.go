package multipath

import (
	"context"
	"sync"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// unit is a volume as a front end serves it.
type unit interface {
	// Start opens the unit for its first session, and End closes it after the last. Both may wait.
	Start(ctx context.Context) error
	End()
	// SetClients tells an open unit the number of its sessions. It must not wait.
	SetClients(n int)
}

// Table has the units that are in use, and counts their references. The zero value is ready to use.
type Table[K comparable, U unit] struct {
	mu      sync.Mutex // guards all below
	entries map[K]*entry[U]
	changed waits.Broadcast // wakes when a unit has opened or closed
}

type entry[U unit] struct {
	unit            U
	sessions, holds int
	ready           bool // false while the unit opens or closes
}

// Acquire returns a unit for one more session. For the first session, it calls create with the table locked, and then
// starts the unit. Each successful call needs one Release.
func (t *Table[K, U]) Acquire(ctx context.Context, key K, create func() U) (none U, _ error) {
	for {
		t.mu.Lock()
		e := t.entries[key]
		if e == nil {
			e = (&entry[U]{unit: create(), sessions: 1})
			if t.entries == nil {
				t.entries = map[K]*entry[U]{}
			}
			t.entries[key] = e
			t.mu.Unlock()
			err := e.unit.Start(ctx)
			t.settle(key, err == nil)
			return e.unit, err
		}
		if e.ready {
			e.sessions++
			e.unit.SetClients(e.sessions)
			t.mu.Unlock()
			return e.unit, nil
		}
		changed := t.changed.Wait()
		t.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}

// settle marks a unit as open, or removes it from the table if ready is false.
func (t *Table[K, U]) settle(key K, ready bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries[key].ready = ready
	if !ready {
		delete(t.entries, key)
	}
	t.changed.Wake()
}

// Release takes a session off a unit. It closes the unit if nobody else needs it.
func (t *Table[K, U]) Release(key K) { t.drop(key, 1, 0) }

// Hold keeps an open unit open without a session, until release is called.
func (t *Table[K, U]) Hold(key K) (release func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries[key].holds++
	return func() { t.drop(key, 0, 1) }
}

func (t *Table[K, U]) drop(key K, sessions, holds int) {
	t.mu.Lock()
	e := t.entries[key]
	e.sessions, e.holds = e.sessions-sessions, e.holds-holds
	e.unit.SetClients(e.sessions)
	last := e.sessions+e.holds == 0
	e.ready = !last
	t.mu.Unlock()
	if last {
		e.unit.End()
		t.settle(key, false)
	}
}

// Find returns a unit, which may be opening or closing.
func (t *Table[K, U]) Find(key K) (unit U, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[key]; e != nil {
		return e.unit, true
	}
	return unit, false
}

// Count returns the number of open units that match.
func (t *Table[K, U]) Count(matches func(U) bool) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.entries {
		if e.ready && matches(e.unit) {
			n++
		}
	}
	return n
}

// Drain returns when all units are closed. Until then it calls hurry for the open ones, with the table locked.
func (t *Table[K, U]) Drain(hurry func(U)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.entries) > 0 {
		for _, e := range t.entries {
			if e.ready {
				hurry(e.unit)
			}
		}
		changed := t.changed.Wait()
		t.mu.Unlock()
		<-changed
		t.mu.Lock()
	}
}

// Package onset tracks how long things have been failing.
//
// Code that meets a failure notes it on a Board, and code that lists problems asks the Board. How long a failure must
// last to be listed, and when it expires, depends only on the kind of problem: see the table in kinds.go.
package onset

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// Failure is what is wrong with one key.
type Failure[V any] struct {
	// Cause is that of the last failure, and Since the time of the first one in a row.
	Cause V
	Since time.Time
	// Count is the number of failures in a row. It is 0 for a call that only waits.
	Count int
}

// Board has failures with causes of type V, by keys of type K. The zero value is ready for concurrent use.
type Board[K comparable, V any] struct {
	// Expired, unless nil, gets each failure that is dropped for its age. It must not call the Board.
	Expired func(K, Failure[V])

	mu      sync.Mutex // guards the maps, and their entries
	failed  map[K]entry[V]
	waiting map[*Wait[K, V]]K
}

type entry[V any] struct {
	Failure[V]
	rule
	last time.Time
}

func (e entry[V]) expired() bool { return e.expiry > 0 && time.Since(e.last) >= e.expiry }

// Fail notes a failure, and says whether it is the first in a row.
func (b *Board[K, V]) Fail(kind problem.Kind, key K, cause V) (first bool) {
	return b.FailSince(kind, key, cause, time.Now())
}

// FailSince notes the failure of an attempt that began earlier, and says whether it is the first in a row.
func (b *Board[K, V]) FailSince(kind problem.Kind, key K, cause V, began time.Time) (first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.failed == nil {
		b.failed = map[K]entry[V]{}
	}
	b.expireLocked(key)
	e, known := b.failed[key]
	if known && e.Since.Before(began) {
		began = e.Since
	}
	b.failed[key] = entry[V]{Failure[V]{cause, began, e.Count + 1}, rules[kind], time.Now()}
	return !known
}

// OK ends the failures of a key, and says whether it had any. Calls that wait go on counting.
func (b *Board[K, V]) OK(key K) (had bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, had = b.failed[key]
	delete(b.failed, key)
	return had
}

func (b *Board[K, V]) expireLocked(key K) {
	if e := b.failed[key]; e.expired() {
		delete(b.failed, key)
		if b.Expired != nil {
			b.Expired(key, e.Failure)
		}
	}
}

// Get returns the failure of a key, or its longest wait if that is older, and says whether it is to be listed.
// Otherwise it returns the last failure that All has not dropped yet.
func (b *Board[K, V]) Get(key K) (f Failure[V], listed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.getLocked(key)
}

func (b *Board[K, V]) getLocked(key K) (f Failure[V], listed bool) {
	e, known := b.failed[key]
	f, listed = e.Failure, known && !e.expired() && time.Since(e.Since) >= e.failing
	for w, of := range b.waiting {
		if of == key && time.Since(w.since) >= w.limit && (!listed || w.since.Before(f.Since)) {
			f, listed = Failure[V]{Cause: w.cause, Since: w.since}, true
		}
	}
	return f, listed
}

// All returns the failures that are to be listed, and drops those that have expired.
func (b *Board[K, V]) All() map[K]Failure[V] {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := map[K]Failure[V]{}
	for _, key := range slices.AppendSeq(slices.Collect(maps.Keys(b.failed)), maps.Values(b.waiting)) {
		all[key] = Failure[V]{}
	}
	for key := range all {
		b.expireLocked(key)
		var listed bool
		all[key], listed = b.getLocked(key)
		if !listed {
			delete(all, key)
		}
	}
	return all
}

// Wait is a call under way, which counts as a failure while it has made no progress for too long.
type Wait[K comparable, V any] struct {
	board *Board[K, V]
	cause V
	limit time.Duration
	since time.Time
}

// Waiting notes a call until its End.
func (b *Board[K, V]) Waiting(kind problem.Kind, key K, cause V) *Wait[K, V] {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting == nil {
		b.waiting = map[*Wait[K, V]]K{}
	}
	w := &Wait[K, V]{b, cause, WaitLimit(kind), time.Now()}
	b.waiting[w] = key
	return w
}

// Progress starts the wait anew.
func (w *Wait[K, V]) Progress() {
	w.board.mu.Lock()
	defer w.board.mu.Unlock()
	w.since = time.Now()
}

// Since returns when the call began or last made progress.
func (w *Wait[K, V]) Since() time.Time {
	w.board.mu.Lock()
	defer w.board.mu.Unlock()
	return w.since
}

// End notes that the call has returned.
func (w *Wait[K, V]) End() {
	w.board.mu.Lock()
	defer w.board.mu.Unlock()
	delete(w.board.waiting, w)
}

package remote

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// newRequestID returns 16 random bytes.
func newRequestID() []byte {
	id := make([]byte, 16)
	rand.Read(id) // never fails
	return id
}

// answers caches answers of the MDS. An answer that is too old is requested again, with one call for all callers. While
// the MDS cannot be reached, the old answer is still served.
type answers[K comparable, V any] struct {
	life context.Context
	ask  func(context.Context, K) (V, error)

	asking   sync.WaitGroup
	mu       sync.Mutex
	ended    bool               // guarded by mu; no new calls are started
	known    map[K]answer[V]    // guarded by mu; bounded, because only successful answers are cached
	inFlight map[K]*question[V] // guarded by mu
}

type answer[V any] struct {
	value V
	at    time.Time
}

// question is a call under way.
type question[V any] struct {
	done  chan struct{}
	value V     // valid once done is closed
	err   error // valid once done is closed
}

func newAnswers[K comparable, V any](life context.Context, ask func(context.Context, K) (V, error)) *answers[K, V] {
	return &answers[K, V]{life: life, ask: ask, known: map[K]answer[V]{}, inFlight: map[K]*question[V]{}}
}

// wait waits for the calls in progress. life must have ended.
func (a *answers[K, V]) wait() {
	a.mu.Lock()
	a.ended = true
	a.mu.Unlock()
	a.asking.Wait()
}

// get returns an answer that is not older than maxAge or, if the MDS cannot be reached, the last one.
func (a *answers[K, V]) get(ctx context.Context, key K, maxAge time.Duration) (V, error) {
	a.mu.Lock()
	old, have := a.known[key]
	if a.ended || a.life.Err() != nil {
		a.mu.Unlock()
		var none V
		return none, errMetaClosed
	}
	if have && time.Since(old.at) < maxAge {
		a.mu.Unlock()
		return old.value, nil
	}
	q := a.inFlight[key]
	if q == nil {
		q = &question[V]{done: make(chan struct{})}
		a.inFlight[key] = q
		a.asking.Go(func() { a.fetch(key, q) })
	}
	a.mu.Unlock()

	timeout := (<-chan time.Time)(nil)
	if have {
		timeout = time.After(staleWait)
	}
	select {
	case <-q.done:
		if have && errors.Is(q.err, backend.ErrUnreachable) {
			return old.value, nil
		}
		return q.value, q.err
	case <-timeout:
		return old.value, nil
	case <-ctx.Done():
		if have {
			return old.value, nil
		}
		var none V
		if errors.Is(ctx.Err(), context.Canceled) {
			return none, fmt.Errorf("call to the MDS: %w", ctx.Err())
		}
		return none, fmt.Errorf("%w: no MDS answered in time: %w", backend.ErrUnreachable, ctx.Err())
	}
}

// fetch makes the call for q, and caches its answer.
func (a *answers[K, V]) fetch(key K, q *question[V]) {
	q.value, q.err = a.ask(a.life, key)
	a.mu.Lock()
	switch {
	case q.err == nil:
		a.known[key] = answer[V]{value: q.value, at: time.Now()}
	case errors.Is(q.err, backend.ErrNotFound):
		delete(a.known, key)
	}
	delete(a.inFlight, key)
	a.mu.Unlock()
	close(q.done)
}

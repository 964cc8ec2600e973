package monitor

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// A value is used for restFactor times as long as it took to load, but at least for minRest.
	minRest    = 500 * time.Millisecond
	restFactor = 100
	// A view waits shortTimeout for a reload if the old value expired within recentFor, and otherwise longTimeout.
	shortTimeout = 20 * time.Millisecond
	longTimeout  = 1500 * time.Millisecond
	recentFor    = 5 * time.Second
)

// cache loads a value only while it is asked for, and once for all viewers. It keeps the value if a load fails.
type cache[T any] struct {
	// spawn runs a load in the background.
	spawn func(func(context.Context))
	load  func(context.Context) (T, error)
	// longest bounds how long a value is used.
	longest time.Duration

	// mu guards the fields below.
	mu   sync.Mutex
	last loaded[T]
	// due is when the next load may start, and took is how long the last successful load took.
	due  time.Time
	took time.Duration
	// loading is closed when the present load ends, and is nil without one. Views wait for it until the time awaited.
	loading chan struct{}
	awaited time.Time
}

// loaded has the last value with its time, and the error of any later load.
type loaded[T any] struct {
	value T
	at    time.Time
	err   error
}

// staleSeconds is the age of a value that could not be renewed, and else 0.
func (l loaded[T]) staleSeconds() int64 {
	if l.err == nil || l.at.IsZero() {
		return 0
	}
	return max(1, secondsSince(l.at))
}

var errLoading = fmt.Errorf("the metadata are %w, or slow: try again", backend.ErrUnreachable)

// get returns soon, with an older value if need be.
func (c *cache[T]) get() loaded[T] {
	if done, until := c.start(false); done != nil {
		select {
		case <-done:
		case <-time.After(time.Until(until)):
		}
	}
	return c.peek()
}

func (c *cache[T]) peek() loaded[T] {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last.at.IsZero() && c.last.err == nil {
		return loaded[T]{err: errLoading}
	}
	return c.last
}

// answer is get for a view that needs a value. With fresh, the value is newer than the call.
func (c *cache[T]) answer(ctx context.Context, fresh bool) (value T, err error) {
	if !fresh {
		l := c.get()
		if l.at.IsZero() {
			return value, l.err
		}
		return l.value, nil
	}
	c.mu.Lock()
	earlier := c.loading // It may have read before the call.
	c.mu.Unlock()
	for {
		done, _ := c.start(true)
		select {
		case <-done:
		case <-ctx.Done():
			return value, ctx.Err()
		}
		if l := c.peek(); l.err != nil || done != earlier {
			return l.value, l.err
		}
	}
}

// latest is get, or with fresh a value that is newer than the call. If ctx ends first, the last value has errLoading.
func (c *cache[T]) latest(ctx context.Context, fresh bool) loaded[T] {
	if !fresh {
		return c.get()
	}
	_, err := c.answer(ctx, true)
	l := c.peek()
	if l.err == nil && err != nil && ctx.Err() != nil {
		l.err = errLoading
	}
	return l
}

func (c *cache[T]) start(force bool) (done chan struct{}, until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); c.loading == nil && (force || !now.Before(c.due)) {
		c.loading, c.awaited = make(chan struct{}), now.Add(shortTimeout)
		if now.Sub(c.due) > recentFor {
			c.awaited = now.Add(longTimeout)
		}
		c.spawn(c.renew)
	}
	return c.loading, c.awaited
}

func (c *cache[T]) renew(ctx context.Context) {
	began := time.Now()
	value, err := c.load(ctx)
	took, rest := time.Since(began), minRest
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last.err = err
	if err == nil {
		c.last.value, c.last.at = value, began
		rest = min(max(restFactor*min(took, c.took), minRest), c.longest) // one slow load may have met a failover
		c.took = took
	}
	close(c.loading)
	c.due, c.loading = time.Now().Add(rest), nil
}

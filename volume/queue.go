package volume

import "sync"

// queue is a FIFO between two stages. A reader gets many items at once, so that one wake-up serves
// a burst. The queue needs no bound, as Limits bounds the requests. It is closed after the last
// push.
type queue[T any] struct {
	mu     sync.Mutex
	ready  sync.Cond
	items  []T
	closed bool
}

func newQueue[T any]() *queue[T] {
	q := &queue[T]{}
	q.ready.L = &q.mu
	return q
}

// push wakes a reader only for the first items. That reader takes later ones too, or wakes another.
func (q *queue[T]) push(items ...T) {
	q.mu.Lock()
	first := len(q.items) == 0
	q.items = append(q.items, items...)
	q.mu.Unlock()
	if first {
		q.ready.Signal()
	}
}

// pop waits for items, and moves up to max of them into buf[:0]; for max 0, all. It returns an
// empty slice once the queue is closed and empty.
func (q *queue[T]) pop(buf []T, max int) []T {
	var zero T
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.items) == 0 && !q.closed {
		q.ready.Wait()
	}
	n := len(q.items)
	if max > 0 && n > max {
		n = max
		q.ready.Signal() // another reader takes the rest
	}
	buf = append(buf[:0], q.items[:n]...)
	rest := copy(q.items, q.items[n:])
	for i := rest; i < len(q.items); i++ {
		q.items[i] = zero // keep no reference to what was returned
	}
	q.items = q.items[:rest]
	return buf
}

func (q *queue[T]) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.ready.Broadcast()
}

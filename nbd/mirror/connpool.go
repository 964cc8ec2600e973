package mirror

import (
	"context"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// connPool has the connections of one round. With Linux's default buffers, one connection carries about 3 MB per round
// trip, which is 60 MB/s at 50 ms. So a round with much data opens more connections, and sends each frame on one that is
// free.
type connPool struct {
	// first is the connection that also carries the round's requests.
	first *caller
	// join opens a further connection.
	join func(context.Context) (*caller, error)
	// free has the connections on which no frame is being written.
	free chan *caller
	// sent counts the bytes of data and zero frames, with their headers.
	sent atomic.Int64

	widen sync.Once
	// life bounds the further connections. stopJoining ends it.
	life        context.Context
	stopJoining context.CancelFunc
	joining     sync.WaitGroup
	mu          sync.Mutex // guards others
	others      []*caller
}

const (
	maxConns = 16
	// widenAfter is the number of bytes after which a round opens its further connections.
	widenAfter = 4 << 20
)

func newConnPool(first *caller) *connPool {
	l := &connPool{first: first, free: make(chan *caller, maxConns)}
	l.life, l.stopJoining = context.WithCancel(first.life)
	l.free <- first
	return l
}

func (l *connPool) write(_ context.Context, data []byte, off int64) error {
	return l.send(frame{kindData, off, int64(len(data))}, data)
}

func (l *connPool) zero(_ context.Context, off, length int64) error {
	return l.send(frame{kindZeros, off, length}, nil)
}

func (l *connPool) send(f frame, payload []byte) error {
	if l.sent.Add(headerBytes+int64(len(payload))) > widenAfter {
		l.widen.Do(func() {
			for range maxConns - 1 {
				l.joining.Go(l.add)
			}
		})
	}
	c := <-l.free
	defer func() { l.free <- c }()
	return orCause(c.life, c.write(f, payload))
}

// add opens one more connection. A failure is ignored: a load balancer may have sent it to another gateway.
func (l *connPool) add() {
	if c, err := l.join(l.life); err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.others = append(l.others, c)
		l.free <- c
	}
}

// drain waits until the secondary has written all data that was sent on the further connections. The first connection
// needs no drain, because the secondary answers a request on it only after it has written the data before it.
func (l *connPool) drain() error {
	l.mu.Lock()
	others := l.others
	l.mu.Unlock()
	var calls errgroup.Group
	for _, c := range others {
		calls.Go(func() error {
			_, err := c.call(request{Step: stepDrain})
			return err
		})
	}
	return calls.Wait()
}

// close closes the further connections.
func (l *connPool) close() {
	l.stopJoining()
	l.joining.Wait()
	for _, c := range l.others {
		c.close()
	}
}

package mirror

import (
	"cmp"
	"context"
	"math/bits"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// roundWriter writes the data that the connections of a round bring to the volume whose snapshot arrives.
type roundWriter struct {
	ctx      context.Context
	storage  *watchdog
	memory   *semaphore.Weighted
	received atomic.Int64
	connPool atomic.Int32
	// users is a lock on the fields below that requests share. A redirect takes all of it, and so waits for them.
	users  *semaphore.Weighted
	volume *gateway.Handle
	size   int64
}

const (
	// roundBytes bounds the buffers of one round, and roundRequests its requests to the volume.
	roundBytes    = 16 << 20
	roundRequests = 128
)

// buffers has a pool for each power of two.
var buffers [21]sync.Pool

func newRoundWriter(ctx context.Context, storage *watchdog) *roundWriter {
	return &roundWriter{ctx: ctx, storage: storage, memory: semaphore.NewWeighted(roundBytes), users: semaphore.NewWeighted(roundRequests)}
}

// redirect releases the present volume, and sends further data to another one, or refuses it for nil.
func (in *roundWriter) redirect(volume *gateway.Handle, size int64) {
	_ = in.users.Acquire(context.Background(), roundRequests)
	defer in.users.Release(roundRequests)
	if in.volume != nil {
		in.volume.Release()
	}
	in.volume, in.size = volume, size
}

// use makes a request that ends at an offset.
func (in *roundWriter) use(end int64, request func(*gateway.Handle) error) error {
	if err := in.users.Acquire(in.ctx, 1); err != nil {
		return err
	}
	defer in.users.Release(1)
	if in.volume == nil || end > in.size {
		return errMalformed
	}
	defer in.storage.call()()
	return request(in.volume)
}

func (in *roundWriter) flush() error {
	return in.use(0, func(h *gateway.Handle) error { return h.Flush(in.ctx) })
}

// exchange sends an answer, and returns the next request of the link when all data before it is written.
func (in *roundWriter) exchange(l *link, reply answer) (q request, _ error) {
	writes, running := errgroup.WithContext(in.ctx)
	err := l.send(reply)
	for f := (frame{}); err == nil && f.kind != kindMessage; {
		if f, err = l.next(); err == nil && f.kind == kindMessage {
			err = l.decode(f, &q)
		} else if err == nil {
			err = in.take(running, writes, l, f)
		}
	}
	return q, cmp.Or(writes.Wait(), err)
}

// take reads the payload of a frame, and starts its request.
func (in *roundWriter) take(ctx context.Context, writes *errgroup.Group, l *link, f frame) error {
	var payload int64
	if f.kind == kindData {
		payload = f.length
	}
	class := bits.Len64(uint64(max(payload, copier.BlockSize) - 1))
	weight := max(int64(1)<<class, roundBytes/roundRequests)
	if err := in.memory.Acquire(ctx, weight); err != nil {
		return err
	}
	buffer, _ := buffers[class].Get().(*[]byte)
	if buffer == nil {
		buffer = new(make([]byte, 1<<class))
	}
	data := (*buffer)[:payload]
	if err := l.readFull(data); err != nil {
		in.memory.Release(weight)
		return err
	}
	in.received.Add(headerBytes + payload)
	writes.Go(func() error {
		defer in.memory.Release(weight)
		err := in.use(f.off+f.length, func(h *gateway.Handle) error {
			if f.kind == kindZeros {
				return h.Zero(in.ctx, f.off, f.length)
			}
			return h.Write(in.ctx, data, f.off)
		})
		if err == nil { // A request that was given up may keep its buffer.
			buffers[class].Put(buffer)
		}
		return err
	})
	return nil
}

// serveConn serves a further connection of the round.
func (in *roundWriter) serveConn(l *link) error {
	if in.connPool.Add(1) >= maxConns {
		return errMalformed
	}
	for {
		if q, err := in.exchange(l, answer{}); err != nil || q.Step != stepDrain {
			return orCause(in.ctx, cmp.Or(err, errMalformed))
		}
	}
}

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

// roundWriter takes the data from all connections of a round, and writes it to the volume that is receiving a snapshot.
type roundWriter struct {
	ctx      context.Context
	storage  *watchdog
	memory   *semaphore.Weighted
	received atomic.Int64
	// joinedConns counts the further connections that have joined the round.
	joinedConns atomic.Int32
	// users is a reader-writer lock on volume and size. Each request to the volume takes one unit. redirect takes all
	// units, and so waits for the running requests.
	users  *semaphore.Weighted
	volume *gateway.Handle
	size   int64
}

const (
	// roundBytes bounds the buffers of one round, and roundRequests bounds its concurrent requests to the volume.
	roundBytes    = 16 << 20
	roundRequests = 128
)

// buffers has a pool for each buffer size that is a power of two, up to maxData.
var buffers [21]sync.Pool

func newRoundWriter(ctx context.Context, storage *watchdog) *roundWriter {
	return &roundWriter{ctx: ctx, storage: storage, memory: semaphore.NewWeighted(roundBytes), users: semaphore.NewWeighted(roundRequests)}
}

// redirect releases the present volume, and sends further data to the given one. With nil, further data is refused.
func (in *roundWriter) redirect(volume *gateway.Handle, size int64) {
	_ = in.users.Acquire(context.Background(), roundRequests)
	defer in.users.Release(roundRequests)
	if in.volume != nil {
		in.volume.Release()
	}
	in.volume, in.size = volume, size
}

// use runs a request on the present volume. end is the offset at which the request ends, and must be within the size of
// the snapshot.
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

// exchange sends an answer, and then writes the data that arrives on the link until the next request comes. It returns
// that request once all the data before it is written.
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

// take reads the payload of a data or zeros frame, and starts to write it in the background.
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
		if err == nil { // an abandoned request may still use its buffer
			buffers[class].Put(buffer)
		}
		return err
	})
	return nil
}

// serveConn serves a further connection of the round.
func (in *roundWriter) serveConn(l *link) error {
	if in.joinedConns.Add(1) >= maxConns {
		return errMalformed
	}
	for {
		if q, err := in.exchange(l, answer{}); err != nil || q.Step != stepDrain {
			return orCause(in.ctx, cmp.Or(err, errMalformed))
		}
	}
}

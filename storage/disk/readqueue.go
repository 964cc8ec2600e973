package disk

import (
	"errors"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/disk/aio"
)

// QueueSlots is how many reads a ReadQueue can have in flight.
const QueueSlots = aio.MaxBatch

// ErrCached says that the page cache has a part of a range, or is reading it.
var ErrCached = errors.New("the range is in the page cache")

// ReadQueue reads ranges that the page cache lacks, directly and without a waiting thread. One goroutine calls its
// methods.
type ReadQueue struct {
	// Done is called once for each read that Add has accepted, on any goroutine. ok says that the buffer was filled.
	Done func(slot int, ok bool)

	stream *aio.Stream
	// pinned has the descriptors of the reads that are not submitted yet.
	pinned []*directReader
}

// Add adds a read of f at off into p, which is an AlignedBuffer. slot is below QueueSlots, and no other read in flight
// has it. The file need not stay open after the call. Add returns ErrCached, or another error if the file or the kernel
// cannot make such a read.
func (q *ReadQueue) Add(slot int, f File, p []byte, off int64) error {
	switch kind := f.(type) {
	case interface {
		QueueRead(*ReadQueue, int, []byte, int64) error
	}:
		return kind.QueueRead(q, slot, p, off)
	case interface{ ReadDirect([]byte, int64) error }:
		if f.Uncached(off, int64(len(p))) < int64(len(p)) {
			return ErrCached
		}
		go func() { q.Done(slot, kind.ReadDirect(p, off) == nil) }()
		return nil
	}
	return errors.ErrUnsupported
}

// QueueRead implements ReadQueue.Add. Without cachestat, asking the page cache would cost more than a direct read saves.
func (f *osFile) QueueRead(q *ReadQueue, slot int, p []byte, off int64) (err error) {
	if !f.hasCachestat() {
		return errors.ErrUnsupported
	}
	if q.stream == nil {
		if q.stream, err = aio.NewStream(q.Done); err != nil {
			return err
		}
	}
	if f.Uncached(off, int64(len(p))) < int64(len(p)) {
		return ErrCached
	}
	if !f.reader.pin(f.fd) {
		return errNoDirectIO
	}
	q.pinned = append(q.pinned, &f.reader)
	q.stream.Add(slot, f.reader.fd, p, off)
	return nil
}

// Submit starts the reads that were added.
func (q *ReadQueue) Submit() {
	if len(q.pinned) == 0 {
		return
	}
	q.stream.Submit()
	for _, r := range q.pinned {
		r.unpin()
	}
	clear(q.pinned)
	q.pinned = q.pinned[:0]
}

// Close releases the queue. No read may be in flight.
func (q *ReadQueue) Close() {
	if q.stream != nil {
		q.stream.Close()
	}
}

// directReader is a second descriptor of a file, for queued reads. The first of them opens it.
type directReader struct {
	once sync.Once
	fd   int
	// users counts the open file and the reads that are not submitted yet. The descriptor is open while it is above 0.
	users atomic.Int32
}

// spareReaders is how many more descriptors the process may open for queued reads. They get an eighth of its limit.
var spareReaders = sync.OnceValue(func() *atomic.Int64 {
	var limit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // after an error, there are none
	spare := new(atomic.Int64)
	spare.Store(int64(limit.Cur / 8))
	return spare
})

// pin keeps the descriptor open until unpin, and reports whether there is one. fd is that of the open file.
func (r *directReader) pin(fd int) bool {
	r.once.Do(func() {
		if spareReaders().Add(-1) >= 0 {
			var err error
			if r.fd, err = reopenDirect(fd, unix.O_RDONLY); err == nil {
				r.users.Store(1)
				return
			}
		}
		spareReaders().Add(1)
	})
	if r.users.Load() == 0 {
		return false
	}
	r.users.Add(1)
	return true
}

// unpin ends one use. The last one closes the descriptor.
func (r *directReader) unpin() {
	if r.users.Add(-1) == 0 {
		_ = unix.Close(r.fd) // It was only read.
		spareReaders().Add(1)
	}
}

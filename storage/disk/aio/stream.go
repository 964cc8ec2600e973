package aio

import (
	"os"
	"runtime"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Stream makes direct reads for which no thread waits. Each read in flight has its own slot, a number below MaxBatch.
// One goroutine calls Add, Submit and Close. Another one takes the completions while reads are in flight.
type Stream struct {
	batch   *batch
	event   *os.File
	eventFD uint32
	poller  syscall.RawConn
	done    func(slot int, ok bool)
	// added is the number of requests in batch.list that are not submitted yet.
	added   int
	reaping sync.WaitGroup

	// mu guards the fields below and batch.requests.
	mu        sync.Mutex
	inFlight  int
	hasReaper bool
	buffers   [MaxBatch]runtime.Pinner
}

// NewStream returns a Stream that calls done once for each read. ok says that the buffer was filled.
func NewStream(done func(slot int, ok bool)) (*Stream, error) {
	b, err := batches.take(newBatch)
	if err != nil {
		return nil, err
	}
	event, eventFD, poller, err := newEvent()
	if err != nil {
		batches.put(b)
		return nil, err
	}
	return &Stream{batch: b, event: event, eventFD: eventFD, poller: poller, done: done}, nil
}

// Add prepares a read from a descriptor with O_DIRECT, which must stay open until Submit has returned. The read fails if
// the kernel would have to wait before it can start it.
func (s *Stream) Add(slot, fd int, p []byte, off int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.buffers[slot].Pin(&p[0])
	r := &s.batch.requests[slot]
	*r = request{
		tag: uint64(slot), opcode: opRead, rwFlags: unix.RWF_NOWAIT, fd: uint32(fd), offset: off,
		buf: uint64(uintptr(unsafe.Pointer(&p[0]))), bytes: uint64(len(p)), flags: flagEventFD, eventFD: s.eventFD,
	}
	s.batch.list[s.added] = r
	s.added++
	s.inFlight++
}

// Submit starts the added reads, normally with one system call.
func (s *Stream) Submit() {
	for list := s.batch.list[:s.added]; len(list) > 0; {
		n, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, s.batch.context, uintptr(len(list)), uintptr(unsafe.Pointer(&list[0])))
		if errno != 0 { // The kernel has refused the first request.
			s.end(completion{tag: list[0].tag, result: -int64(errno)})
			n = 1
		}
		list = list[n:]
	}
	s.added = 0
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inFlight > 0 && !s.hasReaper {
		s.hasReaper = true
		s.reaping.Go(func() { _ = s.poller.Read(s.reap) }) // It fails only after Close.
	}
}

// reap takes the completions that are there. The poller calls it again after each signal of the eventfd, until
// no read is in flight.
func (s *Stream) reap(uintptr) (stop bool) {
	n, err := takeCompletions(s.batch.context, s.batch.completions[:])
	if err != nil { // The kernel may still write to the buffers, so the reads must not end.
		panic(err)
	}
	for _, c := range s.batch.completions[:n] {
		s.end(c)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasReaper = s.inFlight > 0
	return !s.hasReaper
}

func (s *Stream) end(c completion) {
	s.mu.Lock()
	s.inFlight--
	s.buffers[c.tag].Unpin()
	ok := c.result == int64(s.batch.requests[c.tag].bytes)
	s.mu.Unlock()
	s.done(int(c.tag), ok)
}

// Close releases the Stream. No read may be in flight.
func (s *Stream) Close() {
	_ = s.event.Close() // nothing was written
	s.reaping.Wait()
	batches.put(s.batch)
}

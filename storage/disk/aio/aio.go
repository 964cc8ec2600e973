// Package aio makes durable direct writes with Linux AIO, and waits for them in Go's poller. It also makes batches of
// direct reads and of fdatasyncs (batch.go), and direct reads for which no thread waits (stream.go).
//
// A goroutine that blocks in write and fdatasync keeps its thread. Go's monitor thread notices that, and wakes another
// thread for the other goroutines, which for a small write costs more CPU time than the write itself. Here the kernel
// signals an eventfd instead, so the goroutine waits as it does for a socket.
//
// io_uring does not fit. It finishes a request on the thread that submitted it, which by then may be blocked in the
// fsync of another goroutine. And its writes can outlive their process, and so the lock on the data directory.
package aio

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// WriteDurable writes p at off of a file that is open with O_DIRECT, and returns when that range is on stable storage.
//
// After errors.ErrUnsupported, the kernel has refused the request, and the caller writes in another way. Any other
// error counts as a failed fsync: nothing is known about the range.
func WriteDurable(fd int, p []byte, off int64) error {
	q, err := queues.take(newQueue)
	if err != nil {
		return err
	}
	defer queues.put(q)
	return q.write(fd, p, off)
}

var queues contexts[queue]

func refused(cause error) error { return fmt.Errorf("%w: Linux AIO: %v", errors.ErrUnsupported, cause) }

// request is struct iocb of linux/aio_abi.h, on a little-endian machine.
type request struct {
	tag            uint64
	_, rwFlags     uint32
	opcode, _      uint16
	fd             uint32
	buf, bytes     uint64
	offset         int64
	_              uint64
	flags, eventFD uint32
}

const (
	opWrite     = 1 // IOCB_CMD_PWRITE
	flagEventFD = 1 // IOCB_FLAG_RESFD
)

// completion is struct io_event.
type completion struct {
	tag, _ uint64
	// result is the number of bytes that were written, or an errno with a minus sign.
	result int64
	_      int64
}

// queue is an AIO context with room for one request.
type queue struct {
	context uintptr
	eventFD uint32
	// poller waits for the eventfd. It is edge-triggered, so the eventfd's counter is never read.
	poller syscall.RawConn
	// onReady is the method step, allocated once.
	onReady func(uintptr) bool

	request   request
	payload   runtime.Pinner
	submitted bool
	outcome   error
}

// newEvent returns an eventfd, its number, and the means to wait for it in Go's poller.
func newEvent() (*os.File, uint32, syscall.RawConn, error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, 0, nil, os.NewSyscallError("eventfd", err)
	}
	event := os.NewFile(uintptr(fd), "aio")
	poller, err := event.SyscallConn()
	if err != nil {
		return nil, 0, nil, errors.Join(err, event.Close())
	}
	return event, uint32(fd), poller, nil
}

func newQueue() (*queue, error) {
	event, eventFD, poller, err := newEvent()
	if err != nil {
		return nil, err
	}
	q := &queue{eventFD: eventFD, poller: poller}
	q.onReady = q.step
	if q.context, err = newContext(1); err != nil {
		return nil, errors.Join(err, event.Close())
	}
	return q, nil
}

func (q *queue) write(fd int, p []byte, off int64) error {
	q.payload.Pin(&p[0])
	defer q.payload.Unpin()
	q.request = request{
		opcode: opWrite, rwFlags: unix.RWF_DSYNC, fd: uint32(fd), offset: off,
		buf: uint64(uintptr(unsafe.Pointer(&p[0]))), bytes: uint64(len(p)), flags: flagEventFD, eventFD: q.eventFD,
	}
	q.submitted, q.outcome = false, nil
	if err := q.poller.Read(q.onReady); err != nil {
		return err
	}
	return q.outcome
}

// step reports whether the request is complete. The poller calls it once after it has cleared earlier signals, which is
// when step submits the request, and then after each signal.
func (q *queue) step(uintptr) (done bool) {
	if !q.submitted {
		q.submitted, q.outcome = true, q.submit()
		return q.outcome != nil
	}
	c, done, err := q.collect()
	q.outcome = err
	if done {
		q.outcome = c.outcome(int64(q.request.bytes))
	}
	return done || err != nil
}

// submit submits the request. That may block, on the file system's journal or a full queue of the disk, so it uses
// Syscall and not RawSyscall.
func (q *queue) submit() error {
	list := [1]*request{&q.request}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, q.context, 1, uintptr(unsafe.Pointer(&list))); errno != 0 {
		return refused(os.NewSyscallError("io_submit", errno))
	}
	return nil
}

// collect takes the completion if there is one. It never blocks.
func (q *queue) collect() (c completion, found bool, err error) {
	var one [1]completion
	n, err := takeCompletions(q.context, one[:])
	return one[0], n == 1, err
}

// takeCompletions takes the completions that a context has, and returns their number. It never blocks.
func takeCompletions(context uintptr, into []completion) (int, error) {
	var noWait unix.Timespec
	for {
		n, _, errno := unix.RawSyscall6(unix.SYS_IO_GETEVENTS, context, 0, uintptr(len(into)), uintptr(unsafe.Pointer(&into[0])), uintptr(unsafe.Pointer(&noWait)), 0)
		switch errno {
		case 0:
			return int(n), nil
		case unix.EINTR: // the eventfd will not be signalled a second time
		default:
			return 0, os.NewSyscallError("io_getevents", errno)
		}
	}
}

func (c completion) outcome(length int64) error {
	switch {
	case c.result == length:
		return nil
	case c.result >= 0:
		return fmt.Errorf("%w: %d of %d bytes", io.ErrShortWrite, c.result, length)
	case c.result == -int64(unix.EINVAL), c.result == -int64(unix.EINTR): // the disk needs another alignment, or a signal came first
		return refused(syscall.Errno(-c.result))
	}
	return syscall.Errno(-c.result)
}

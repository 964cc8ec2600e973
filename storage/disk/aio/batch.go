package aio

import (
	"errors"
	"io"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// MaxBatch is how many calls Do takes at once.
const MaxBatch = 128

// Call is a read of a file that is open with O_DIRECT, or an fdatasync if it has no buffer.
type Call struct {
	FD   int
	Into []byte
	Off  int64
	// Err is the outcome. After ErrRefused nothing was done, and the caller makes the system call itself.
	Err error
}

// ErrRefused is the outcome of a call that the kernel has not accepted. For example, AIO has no fdatasync before Linux
// 4.18.
var ErrRefused = errors.New("the kernel refuses AIO")

const (
	opRead     = 0 // IOCB_CMD_PREAD
	opSyncData = 3 // IOCB_CMD_FDSYNC
)

// Do submits all calls together, and blocks one thread until all have ended. So the disk gets scattered reads at once,
// and fdatasyncs share the flushes of its cache.
func Do(calls []Call) {
	for i := range calls {
		calls[i].Err = ErrRefused
	}
	b, err := batches.take(newBatch)
	if err != nil {
		return
	}
	defer batches.put(b)
	defer b.buffers.Unpin()
	for left := b.submit(calls); left > 0; {
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, b.context, uintptr(left), uintptr(left), uintptr(unsafe.Pointer(&b.completions)), 0, 0)
		if errno == unix.EINTR {
			continue
		} else if errno != 0 { // The kernel may still write to the buffers, so Do must not return.
			panic(os.NewSyscallError("io_getevents", errno))
		}
		for _, c := range b.completions[:n] {
			calls[c.tag].end(c.result)
		}
		left -= int(n)
	}
}

func (c *Call) end(result int64) {
	switch {
	case result < 0:
		c.Err = syscall.Errno(-result)
	case result < int64(len(c.Into)):
		c.Err = io.ErrUnexpectedEOF
	default:
		c.Err = nil
	}
}

// batch is an AIO context with room for MaxBatch requests.
type batch struct {
	context     uintptr
	requests    [MaxBatch]request
	list        [MaxBatch]*request
	completions [MaxBatch]completion
	buffers     runtime.Pinner
}

var batches contexts[batch]

func newBatch() (b *batch, err error) {
	b = new(batch)
	b.context, err = newContext(MaxBatch)
	return b, err
}

// submit returns how many of the calls, from the first on, the kernel has accepted.
func (b *batch) submit(calls []Call) int {
	for i, c := range calls {
		r := &b.requests[i]
		*r, b.list[i] = request{tag: uint64(i), opcode: opSyncData, fd: uint32(c.FD)}, r
		if len(c.Into) > 0 {
			b.buffers.Pin(&c.Into[0])
			r.opcode, r.offset, r.buf, r.bytes = opRead, c.Off, uint64(uintptr(unsafe.Pointer(&c.Into[0]))), uint64(len(c.Into))
		}
	}
	n, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, b.context, uintptr(len(calls)), uintptr(unsafe.Pointer(&b.list)))
	if errno != 0 {
		return 0
	}
	return int(n)
}

// RefuseBatches makes Do and NewStream refuse all calls of this process from now on. That avoids AIO contexts, which
// delay the exit of a process.
func RefuseBatches() {
	batches.mu.Lock()
	defer batches.mu.Unlock()
	batches.idle, batches.refusal = nil, ErrRefused
}

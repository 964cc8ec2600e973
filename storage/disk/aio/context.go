package aio

import (
	"errors"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"
)

// contexts is a pool of idle AIO contexts of one kind. They last as long as the process, because destroying one takes
// tens of milliseconds. There are as many as have been in use at the same time. mu guards all fields.
type contexts[T any] struct {
	mu   sync.Mutex
	idle []*T
	// refusal is the reason why no more contexts can be created: the kernel lacks AIO, seccomp forbids it, or
	// fs.aio-max-nr is used up.
	refusal error
}

func (c *contexts[T]) take(create func() (*T, error)) (*T, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if last := len(c.idle) - 1; last >= 0 {
		one := c.idle[last]
		c.idle = c.idle[:last]
		return one, nil
	}
	if c.refusal != nil {
		return nil, c.refusal
	}
	one, err := create()
	if err != nil {
		c.refusal = refused(err)
	}
	return one, c.refusal
}

func (c *contexts[T]) put(one *T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = append(c.idle, one)
}

func newContext(requests uintptr) (context uintptr, _ error) {
	if cpu.IsBigEndian {
		return 0, errors.New("this is a big-endian machine")
	}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, requests, uintptr(unsafe.Pointer(&context)), 0); errno != 0 {
		return 0, os.NewSyscallError("io_setup", errno)
	}
	// A seccomp filter may forbid io_getevents alone. That must show before a request is in flight.
	_, _, err := (&queue{context: context}).collect()
	return context, err
}

package guest

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/volume"
)

// kindOf recognizes the two kinds of descriptor that can be used without waiting for the client. It asks /proc, because
// a call such as fstat could block on a file system that the client serves.
func kindOf(fd int) (isEvent, isSocket bool) {
	name, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
	_, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	return name == "anon_inode:[eventfd]", err == nil
}

// Signal is a descriptor on which the gateway notifies the client. A nil Signal does nothing.
type Signal struct {
	fd       int
	isSocket bool
	quota    *volume.Limits
	// steps counts the starts and ends of writes to an eventfd. seen is its value at the last Unblock.
	steps atomic.Uint64
	seen  uint64

	mu sync.Mutex // guards seen, and keeps Unblock from using a descriptor that Close has closed
}

// NewSignal takes over an eventfd, or a socket as User-mode Linux sends it. After an error it closes the descriptor.
func NewSignal(fd int, quota *volume.Limits) (*Signal, error) {
	isEvent, isSocket := kindOf(fd)
	if !isEvent && !isSocket {
		return nil, errors.Join(errors.New("its file descriptor is neither an eventfd nor a socket"), unix.Close(fd))
	} else if !quota.TryAcquire(0) {
		return nil, errors.Join(errQuota, unix.Close(fd))
	}
	return &Signal{fd: fd, isSocket: isSocket, quota: quota}, nil
}

var one = []byte{1, 0, 0, 0, 0, 0, 0, 0}

// Raise notifies the client. A failure means that a notification is pending already, or that the client is gone.
func (s *Signal) Raise() {
	switch {
	case s == nil:
	case s.isSocket:
		s.Send(one)
	default:
		s.steps.Add(1)
		_, _ = unix.Write(s.fd, one)
		s.steps.Add(1)
	}
}

// Send writes a short message to a socket, and drops it if the socket is full.
func (s *Signal) Send(message []byte) {
	if s != nil {
		_ = unix.Sendto(s.fd, message, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, nil)
	}
}

// Unblock releases a Raise that has been blocked since the last call. A write to an eventfd blocks if the client has
// filled its counter and made it blocking, and no flag of the write prevents that. Reading the counter empties it.
func (s *Signal) Unblock() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.seen
	s.seen = s.steps.Load()
	if s.seen == before && s.seen%2 == 1 && s.fd >= 0 {
		_, _ = unix.Preadv2(s.fd, [][]byte{make([]byte, len(one))}, -1, unix.RWF_NOWAIT)
	}
}

// Close must not overlap Raise or Send.
func (s *Signal) Close() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = unix.Close(s.fd)
	s.fd = -1
	s.quota.Release(0)
}

// Kick is the eventfd on which a guest announces requests, and on which the goroutine of a queue sleeps.
//
// Go's poller is edge-triggered, and each write to an eventfd is an edge. So the counter is never read, which saves a
// system call for each wake-up, and no read can block. The gateway's own goroutines wake the sleeper with a deadline.
type Kick struct {
	file  *os.File
	raw   syscall.RawConn
	quota *volume.Limits
	// woken is set by Wake. asleep is set while Run may be sleeping, so that Wake has to interrupt it.
	woken, asleep atomic.Bool
}

// NewKick takes over an eventfd. After an error it closes the descriptor.
func NewKick(fd int, quota *volume.Limits) (*Kick, error) {
	if isEvent, _ := kindOf(fd); !isEvent || unix.SetNonblock(fd, true) != nil {
		return nil, errors.Join(errors.New("its file descriptor is no eventfd"), unix.Close(fd))
	} else if !quota.TryAcquire(0) {
		return nil, errors.Join(errQuota, unix.Close(fd))
	}
	k := &Kick{file: os.NewFile(uintptr(fd), "kick"), quota: quota}
	k.raw, _ = k.file.SyscallConn() // it fails only for a nil file
	return k, nil
}

// Run calls work at once, and again after each kick and each Wake, until work returns true.
func (k *Kick) Run(work func() (done bool)) error {
	step := func(uintptr) bool {
		for {
			k.asleep.Store(false)
			k.woken.Store(false)
			if work() {
				return true
			}
			k.asleep.Store(true)
			if !k.woken.Load() {
				return false
			}
		}
	}
	for {
		if err := k.file.SetReadDeadline(time.Time{}); err != nil {
			return err
		}
		if err := k.raw.Read(step); !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
}

// Wake has Run call its function again. It never blocks, and may follow Close.
func (k *Kick) Wake() {
	k.woken.Store(true)
	if k.asleep.Swap(false) {
		_ = k.file.SetReadDeadline(time.Unix(1, 0))
	}
}

// Close must follow the end of Run.
func (k *Kick) Close() {
	_ = k.file.Close()
	k.quota.Release(0)
}

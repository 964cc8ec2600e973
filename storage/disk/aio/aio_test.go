package aio

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
)

const page = 4096

var must = testkit.Must

func pages(t *testing.T, n int) []byte {
	p, err := unix.Mmap(-1, 0, n*page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	must(t, err)
	t.Cleanup(func() { _ = unix.Munmap(p) })
	return p
}

// directFile is in /var/tmp, because on tmpfs a request is complete when it has been submitted.
func directFile(t *testing.T) (fd int, path string) {
	t.Setenv("TMPDIR", "/var/tmp")
	path = filepath.Join(t.TempDir(), "log")
	must(t, os.WriteFile(path, make([]byte, 256*page), 0o600))
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_DIRECT, 0)
	if err != nil {
		need.Missing(t, "no direct IO: %v", err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) })
	if err := WriteDurable(fd, pages(t, 1), 0); errors.Is(err, errors.ErrUnsupported) {
		need.Missing(t, "no asynchronous IO: %v", err)
	}
	return fd, path
}

func TestWritersMayReuseTheirBuffersAtOnce(t *testing.T) {
	fd, path := directFile(t)
	var writers sync.WaitGroup
	for first := range 8 {
		p := pages(t, 1)
		writers.Go(func() {
			for i := first; i < 256; i += 8 {
				copy(p, bytes.Repeat([]byte{byte(i)}, page))
				if err := WriteDurable(fd, p, int64(i)*page); err != nil {
					t.Error(err)
				}
			}
		})
	}
	writers.Wait()
	got, err := os.ReadFile(path)
	must(t, err)
	for i, b := range got {
		if b != byte(i/page) {
			t.Fatalf("page %d has data of page %d", i/page, b)
		}
	}
	if n := len(queues.idle); n > 8 {
		t.Errorf("8 writers have left %d queues", n)
	}
}

func TestShortAndFailedWritesAreNoRefusals(t *testing.T) {
	fd, _ := directFile(t)
	var usual unix.Rlimit
	must(t, unix.Getrlimit(unix.RLIMIT_FSIZE, &usual))
	const limit = 1 << 30
	must(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: limit, Max: usual.Max}))
	defer func() { must(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &usual)) }()
	for off, want := range map[int64]error{limit - page: io.ErrShortWrite, limit: unix.EFBIG} {
		if err := WriteDurable(fd, pages(t, 2), off); !errors.Is(err, want) || errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("a write at %d: %v, want %v", off, err, want)
		}
	}
}

func TestEachCallThatSeccompForbidsIsARefusal(t *testing.T) {
	fd, _ := directFile(t)
	p := pages(t, 1)
	for _, call := range []uint32{unix.SYS_EVENTFD2, unix.SYS_IO_SETUP, unix.SYS_IO_SUBMIT, unix.SYS_IO_GETEVENTS} {
		queues.idle = nil
		outcome := make(chan error)
		go func() {
			runtime.LockOSThread() // the thread ends with the goroutine, and the filter with it
			outcome <- errors.Join(forbid(call), WriteDurable(fd, p, 0))
		}()
		if err := <-outcome; !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("without system call %d: %v, want a refusal", call, err)
		}
		queues.refusal = nil
	}
}

// forbid makes a system call of this thread fail with EPERM.
func forbid(call uint32) error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: call, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return errno
	}
	return nil
}

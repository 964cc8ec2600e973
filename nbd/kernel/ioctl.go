package kernel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Ioctl connects devices by ioctl, for kernels whose nbd driver has no generic netlink, and for network namespaces that
// do not see it. Each device needs a thread of this process that waits in the kernel, and the device ends with that
// thread. Broken sockets are not replaced, and no other process can take the device over.
//
// Config.Backend and Config.Timeout have no effect. Safe for concurrent use; the zero value
// is ready.
type Ioctl struct {
	system System

	// mu guards devices.
	mu      sync.Mutex
	devices map[int]*ioctlDevice
}

// ioctlDevice is a device with its thread.
type ioctlDevice struct {
	// ended is closed when the kernel has released the sockets. err is set before.
	ended chan struct{}
	err   error

	mu sync.Mutex // guards all below
	fd int
	// sockets are duplicates of the kernel's ends.
	sockets []int
	closed  bool
}

const (
	// ioctlTimeoutMost is in the range of the driver's 32-bit clock.
	ioctlTimeoutMost = 30 * 24 * time.Hour
)

// Connect makes a device of c and returns its index. It returns backend.ErrBusy if the device is connected already or,
// for AnyDevice, if all are.
func (d *Ioctl) Connect(c Config) (index int, err error) {
	candidates := []int{c.Index}
	if c.Index == AnyDevice {
		if candidates, err = d.system.Devices(); err != nil {
			return 0, err
		}
	}
	for _, index := range candidates {
		h, err := d.connect(index, c)
		if errors.Is(err, backend.ErrBusy) && c.Index == AnyDevice {
			continue
		}
		if err != nil {
			return 0, fmt.Errorf("connect %s by ioctl: %w", DevicePath(index), err)
		}
		d.mu.Lock()
		if d.devices == nil {
			d.devices = make(map[int]*ioctlDevice)
		}
		d.devices[index] = h
		d.mu.Unlock()
		return index, nil
	}
	return 0, fmt.Errorf("%w: all %d nbd devices are connected: load the module with a larger nbds_max", backend.ErrBusy, len(candidates))
}

// connect connects one device, and returns once the kernel shows it.
func (d *Ioctl) connect(index int, c Config) (*ioctlDevice, error) {
	if st, err := d.system.Connection(index); err != nil || st.Connected {
		return nil, errors.Join(err, fmt.Errorf("%w: it is connected already", backend.ErrBusy))
	}
	fd, err := unix.Open(d.system.path(DevicePath(index)), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("open", err)
	}
	h := &ioctlDevice{fd: fd, ended: make(chan struct{})}
	for _, socket := range c.Sockets {
		duplicate, err := unix.FcntlInt(socket.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			h.close()
			return nil, os.NewSyscallError("dup", err)
		}
		h.sockets = append(h.sockets, duplicate)
	}
	go h.run(c)
	for range waits.Polls(context.Background()) {
		if waits.IsClosed(h.ended) {
			break
		}
		if st, err := d.system.Connection(index); err == nil && st.Connected {
			return h, nil
		}
	}
	return nil, cmp.Or(h.err, errors.New("its sockets broke at once"))
}

// run connects the device and waits in the kernel until its sockets end. The driver demands
// one thread for all of that, and a signal to it would disconnect the device.
func (h *ioctlDevice) run(c Config) {
	runtime.LockOSThread() // and the thread ends with this function, signal mask and all
	defer close(h.ended)
	var all unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	h.err = unix.PthreadSigmask(unix.SIG_BLOCK, &all, nil)
	if h.err == nil {
		h.err = h.serve(c)
	}
	h.close()
}

func (h *ioctlDevice) serve(c Config) error {
	steps := make([]ioctlStep, 0, len(h.sockets)+5)
	for _, socket := range h.sockets {
		steps = append(steps, ioctlStep{"NBD_SET_SOCK", ioctlSetSocket, socket})
	}
	steps = append(steps,
		ioctlStep{"NBD_SET_BLKSIZE", ioctlSetBlockSize, int(c.BlockSize)},
		ioctlStep{"NBD_SET_SIZE_BLOCKS", ioctlSetBlocks, int(c.Size / c.BlockSize)},
		ioctlStep{"NBD_SET_TIMEOUT", ioctlSetTimeout, int(seconds(min(c.DeadTimeout, ioctlTimeoutMost)))},
		ioctlStep{"NBD_SET_FLAGS", ioctlSetFlags, int(serverFlags(c))},
		ioctlStep{"NBD_DO_IT", ioctlDoIt, 0},
	)
	for i, s := range steps {
		err := s.do(h.fd)
		switch {
		case err == nil:
			continue
		case errors.Is(err, unix.EBUSY):
			err = fmt.Errorf("%w: another process has it: %w", backend.ErrBusy, err)
		}
		if i > 0 { // the device is ours
			err = errors.Join(err, ioctlStep{"NBD_CLEAR_SOCK", ioctlClearSocket, 0}.do(h.fd))
		}
		return err
	}
	// Requests under way fail, and the size becomes 0.
	return ioctlStep{"NBD_CLEAR_SOCK", ioctlClearSocket, 0}.do(h.fd)
}

// ioctlStep is one ioctl, by its name in linux/nbd.h.
type ioctlStep struct {
	name    string
	request uint
	value   int
}

func (s ioctlStep) do(fd int) error {
	return os.NewSyscallError(s.name, unix.IoctlSetInt(fd, s.request, s.value))
}

// close closes the sockets and the device; the driver disconnects it with the last
// process that has it open.
func (h *ioctlDevice) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for _, socket := range h.sockets {
		_ = unix.Close(socket)
	}
	_ = unix.Close(h.fd)
}

// Reconfigure returns backend.ErrNotSupported: there is no ioctl for it.
func (d *Ioctl) Reconfigure(c Config) error {
	return fmt.Errorf("%w: %s is attached by ioctl, and cannot get fresh sockets", backend.ErrNotSupported, DevicePath(c.Index))
}

// resize sets the size of a device that any process has connected by ioctl.
func (s System) resize(index int, size int64) error {
	blockSize, err := s.number(index, "queue/logical_block_size")
	if err != nil {
		return err
	}
	fd, err := unix.Open(s.path(DevicePath(index)), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	defer unix.Close(fd)
	return ioctlStep{"NBD_SET_SIZE_BLOCKS", ioctlSetBlocks, int(size / blockSize)}.do(fd)
}

// Disconnect disconnects the device, whose requests fail. No error when it is not connected.
// It shuts the sockets down, since the ioctl for it would wait for a socket that is full.
func (d *Ioctl) Disconnect(index int) error {
	d.mu.Lock()
	h := d.devices[index]
	delete(d.devices, index)
	d.mu.Unlock()
	if h == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil
	}
	var errs []error
	for _, socket := range h.sockets {
		if err := unix.Shutdown(socket, unix.SHUT_RDWR); err != nil && !errors.Is(err, unix.ENOTCONN) {
			errs = append(errs, os.NewSyscallError("shutdown", err))
		}
	}
	return errors.Join(errs...)
}

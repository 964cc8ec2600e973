package kernel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// Change has the new settings of a connected device. Zero values leave it as it is.
type Change struct {
	Index int
	// Backend is that of its Config, "" when it was connected by ioctl.
	Backend string
	// Size of the device, in bytes.
	Size int64
	// Resend makes the driver keep the only socket of a device, however slow its server.
	// After the socket broke and was replaced, the driver sends each request again when a
	// multiple of Resend has passed since it was first sent.
	Resend time.Duration
	// Reset is for a new device. It clears the flag of `blockdev --setro`, which outlives a disconnect, and has the kernel
	// read the partition table.
	Reset bool `json:",omitempty"`
	// ReadOnly makes Reset leave that flag. On old kernels, it is all that protects a read-only device.
	ReadOnly bool `json:",omitempty"`
	// NoPartitions removes the partitions that the kernel makes after a connect or a resize. It writes nothing.
	NoPartitions bool `json:",omitempty"`
}

// Change changes a connected device, and returns when the kernel has done it. That can take as long as the requests in
// flight. The kernel accepts no other call until then, so Change does not return earlier when ctx ends.
//
// A helper process (System.Changer) makes the call, because the server of a device must never wait for it; see Flush.
func (s System) Change(ctx context.Context, c Change) error {
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, s.Changer[0], append(s.Changer[1:len(s.Changer):len(s.Changer)], string(text))...)
	// A resize that began after the death of the device's server would never end. The signal is tied to this thread.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	said, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("change %s: %w: %s", DevicePath(c.Index), err, strings.TrimSpace(string(said)))
	}
	return nil
}

// Apply makes the Change that is encoded in text. The process of System.Changer calls it. It returns backend.ErrInvalid
// for a malformed text.
func (s System) Apply(text string) error {
	var c Change
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		return fmt.Errorf("%w: change %q: %w", backend.ErrInvalid, text, err)
	}
	var err error
	if c.Backend != "" {
		err = s.applyByNetlink(c)
	} else if c.Size > 0 {
		err = s.resize(c.Index, c.Size)
	}
	if c.Reset {
		err = errors.Join(err, s.reset(c))
	}
	if c.NoPartitions {
		err = errors.Join(err, s.removePartitions(c.Index))
	}
	return err
}

// removePartitions opens a device, so that the kernel reads its table now and not at a later open, and removes the
// partitions. The driver has no way to turn that read off for one device.
func (s System) removePartitions(index int) error {
	const maxPartition = 255
	fd, err := unix.Open(s.path(DevicePath(index)), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	defer unix.Close(fd)
	for number := int32(1); number <= maxPartition; number++ {
		request := unix.BlkpgIoctlArg{
			Op: unix.BLKPG_DEL_PARTITION, Datalen: int32(unsafe.Sizeof(unix.BlkpgPartition{})),
			Data: (*byte)(unsafe.Pointer(&unix.BlkpgPartition{Pno: number})),
		}
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.BLKPG, uintptr(unsafe.Pointer(&request)))
		if errno != 0 && errno != unix.ENXIO {
			err = errors.Join(err, fmt.Errorf("remove partition %d: %w", number, errno))
		}
	}
	return err
}

// reset opens a device, as the kernel reads the partition table at the first open after a connect.
func (s System) reset(c Change) error {
	fd, err := unix.Open(s.path(DevicePath(c.Index)), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	defer unix.Close(fd)
	if c.ReadOnly {
		return nil
	}
	return os.NewSyscallError("BLKROSET", unix.IoctlSetPointerInt(fd, unix.BLKROSET, 0))
}

func (s System) applyByNetlink(c Change) error {
	driver, err := Open()
	if err != nil {
		return err
	}
	defer driver.Close()
	if c.Resend > 0 {
		if err := driver.change(c, attrTimeout, 0); err != nil {
			return fmt.Errorf("keep slow sockets: %w", err)
		}
		// The driver has just set it to 30 s.
		if err := s.setTimer(c.Index, c.Resend); err != nil {
			return fmt.Errorf("set the timer of requests, which stays at 30s: %w", err)
		}
	}
	if c.Size > 0 {
		if err = s.awaitIdle(c.Index); err == nil {
			err = driver.change(c, attrSize, uint64(c.Size))
		}
		if err != nil {
			return fmt.Errorf("resize to %d bytes: %w", c.Size, err)
		}
	}
	return nil
}

// setTimer sets the block layer's request timeout, after which the driver handles an unanswered request.
func (s System) setTimer(index int, d time.Duration) error {
	return writeAttribute(s.block(index, "queue/io_timeout"), strconv.FormatInt(d.Milliseconds(), 10))
}

// WaitsForOnly reports whether the driver can keep the only socket of a device while its server is slow. Before Linux
// 5.8 it fails requests that take too long, or never resends them. That follows from the driver's source, and is not
// tested.
func (s System) WaitsForOnly() bool {
	var name unix.Utsname
	if unix.Uname(&name) != nil {
		return false
	}
	return atLeast(unix.ByteSliceToString(name.Release[:]), 5, 8)
}

// atLeast compares a release of Linux, such as 6.1.0-13-amd64.
func atLeast(release string, major, minor int) bool {
	var a, b int
	if _, err := fmt.Sscanf(release, "%d.%d", &a, &b); err != nil {
		return false
	}
	return a > major || a == major && b >= minor
}

package kernel

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// The first line that Claim writes is one of these, or an error.
const (
	saysClaimed = "claimed"
	saysBusy    = "busy"
)

// Flush opens a device exclusively, so that nothing can mount it or build on it until release, and writes the kernel's
// cache of it back. It returns backend.ErrBusy if another user has it exclusively. If ctx ends first, the claim ends
// after the flush.
//
// A helper process (System.Claimer) does that. A process that waits in the kernel for a device cannot be killed, and if
// it also served the device, the wait would never end.
func (s System) Flush(ctx context.Context, index int) (release func(), err error) {
	cmd := exec.Command(s.Claimer[0], append(s.Claimer[1:len(s.Claimer):len(s.Claimer)], s.path(DevicePath(index)))...)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("flush %s: %w", DevicePath(index), err)
	}
	release = func() {
		_ = in.Close()                 // this makes the helper exit
		go func() { _ = cmd.Wait() }() // that may take long
	}
	says := make(chan string, 1)
	go func() {
		line, err := bufio.NewReader(out).ReadString('\n')
		if err != nil {
			line = "the process that claims it: " + err.Error()
		}
		says <- strings.TrimSpace(line)
	}()
	select {
	case line := <-says:
		switch line {
		case saysClaimed:
			return release, nil
		case saysBusy:
			err = fmt.Errorf("%w: %s", backend.ErrBusy, DevicePath(index))
		default:
			err = fmt.Errorf("flush %s: %s", DevicePath(index), line)
		}
	case <-ctx.Done():
		_ = cmd.Process.Kill()
		err = fmt.Errorf("%s does not answer: %w: the volume may be stalled; --force gives what is unwritten up", DevicePath(index), ctx.Err())
	}
	release()
	return nil, err
}

// Claim is what System.Claimer does: it claims and flushes a device, says so, and keeps
// it until in ends.
func Claim(device string, in io.Reader, out io.Writer) error {
	_ = os.WriteFile("/proc/self/comm", []byte("curve-nbd"), 0) // the name under which Users lists this process
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.EROFS) || errors.Is(err, unix.EACCES) {
		fd, err = unix.Open(device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	}
	if err == nil {
		defer unix.Close(fd)
		err = os.NewSyscallError("fsync", unix.Fsync(fd))
	}
	line := saysClaimed
	switch {
	case errors.Is(err, unix.EBUSY):
		line = saysBusy
	case err != nil:
		line = err.Error()
	}
	if _, err := fmt.Fprintln(out, line); err != nil {
		return err // the process that asked has ended
	}
	_, err = io.Copy(io.Discard, in)
	return err
}

package kernel

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// FIFREEZE and FITHAW of linux/fs.h: _IOWR('X', 119 and 120, int), the same on all architectures.
	ioctlFreeze = 0xc0045877
	ioctlThaw   = 0xc0045878

	// freezeLimit is the longest that a file system stays frozen.
	freezeLimit = 10 * time.Second
	// firstPassed is the descriptor of the first of exec.Cmd.ExtraFiles.
	firstPassed = 3
)

// HoldFrozen writes these two lines, or an error in place of either.
const (
	saysFrozen = "frozen"
	saysThawed = "thawed"
)

// Freeze syncs and freezes the file systems on devices, on their partitions, and on devices made of those. It returns
// backend.ErrInvalid for a device without any. thaw fails if they did not stay frozen until it was called.
//
// A file system stays frozen if the process that froze it dies. So a helper process does it: freezer is a command that
// runs HoldFrozen, which thaws them even if this process is killed or stopped. If the helper itself gets SIGKILL, an
// operator must run fsfreeze --unfreeze.
func (s System) Freeze(freezer, devices []string) (thaw func() error, err error) {
	cmd := exec.Command(freezer[0], freezer[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // out of reach of Ctrl-C and Ctrl-Z
	found := fileSystems{}
	defer found.close()
	for _, device := range devices {
		if err := s.openFileSystems(device, found); err != nil {
			return nil, err
		}
	}
	for _, f := range found {
		cmd.Args, cmd.ExtraFiles = append(cmd.Args, f.Name()), append(cmd.ExtraFiles, f)
	}
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("freeze: %w", err)
	}
	lines := bufio.NewScanner(out)
	expect := func(want string) error {
		if lines.Scan() && lines.Text() == want {
			return nil
		}
		return errors.New(cmp.Or(lines.Text(), "the process that freezes was killed: run `fsfreeze --unfreeze` on "+strings.Join(cmd.Args[len(freezer):], ", ")))
	}
	if err := expect(saysFrozen); err != nil {
		return nil, cmp.Or(err, in.Close(), cmd.Wait())
	}
	return func() error { return cmp.Or(in.Close(), expect(saysThawed), cmd.Wait()) }, nil
}

// HoldFrozen freezes the file systems that Freeze has passed, one for each name, until in ends or freezeLimit
// has passed.
func HoldFrozen(names []string, in io.Reader, out io.Writer) error {
	signal.Ignore(unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGPIPE)
	for i := range names {
		_ = unix.Syncfs(firstPassed + i) // only to shorten the freeze, which syncs too
	}
	limited, cancel := context.WithTimeoutCause(context.Background(), freezeLimit,
		fmt.Errorf("the file systems were thawed after %v, before the snapshot was made: try again", freezeLimit))
	defer cancel()
	ctx, end := context.WithCancelCause(limited)
	defer end(nil)
	go func() { // ends with the process
		_, _ = io.Copy(io.Discard, in)
		end(errors.New(saysThawed))
	}()
	// Each file system has its own goroutine, so that one that hangs in the freeze does not keep the others from
	// thawing.
	var frozen, thawed sync.WaitGroup
	failures := make([]error, len(names))
	frozen.Add(len(names))
	for i, name := range names {
		thawed.Go(func() {
			err := freezeOne(firstPassed+i, name)
			if err != nil {
				end(err)
			}
			frozen.Done()
			<-ctx.Done()
			if err == nil {
				failures[i] = os.NewSyscallError("thaw "+name, unix.IoctlSetInt(firstPassed+i, ioctlThaw, 0))
			}
		})
	}
	frozen.Wait()
	if ctx.Err() == nil {
		fmt.Fprintln(out, saysFrozen)
	}
	thawed.Wait()
	_, err := fmt.Fprintln(out, cmp.Or(append(failures, context.Cause(ctx))...))
	return err
}

func freezeOne(fd int, name string) error {
	err := unix.IoctlSetInt(fd, ioctlFreeze, 0)
	switch {
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("%s is frozen already: leave --freeze out", name)
	case errors.Is(err, unix.EPERM):
		return fmt.Errorf("only root can freeze %s", name)
	}
	return os.NewSyscallError("freeze "+name, err)
}

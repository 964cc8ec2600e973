// Package media puts LUKS and file systems on block devices, and mounts them.
//
// blkid finds nothing on a damaged file system, or on a device that it cannot read. So this package formats only a
// device that reads as zeros throughout. An interrupted format leaves other bytes, so a mark is first written near the
// end of the device, and removed afterwards. A marked device may be formatted again. If the volume grows between the
// interruption and the next attempt, the mark is not found, and the volume is refused.
package media

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"k8s.io/mount-utils"
	utilexec "k8s.io/utils/exec"

	"github.com/opencurve/curve-nbd/backend"
)

// ErrForeign means that a device has other content than was asked for. It was not changed.
var ErrForeign = errors.New("the volume cannot be used")

// Disk is a block device.
type Disk struct {
	Path string
	// ReadOnly forbids formatting, and makes a mount read-only.
	ReadOnly bool
	// Discards says that a discard frees space in the storage below.
	Discards bool
	// KeepsZeros says that a blank disk reads as zeros wherever it has not been written, also after other writes.
	KeepsZeros bool
	// IsBlank says whether the storage below a range has only zeros.
	IsBlank func(from, to int64) (bool, error)
}

const (
	markText = "curve-nbd csi: the first format of this volume is under way.\n"
	// markBeforeEnd is beyond what mkfs wipes at the end of a device, and at no round offset.
	markBeforeEnd = 1<<20 - 12<<10
	markBlock     = 4096
)

// Size returns the size of a block device.
func Size(device string) (int64, error) {
	f, err := os.Open(device)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.Seek(0, io.SeekEnd)
}

// content is what Disk.look has found on a disk.
type content struct {
	// kind is what blkid calls it, "" if it finds nothing.
	kind   string
	markAt int64
	marked bool
	// reserved says that the disk begins with a Reservation, and so has nothing in the place of a LUKS header.
	reserved bool
}

func (d Disk) look() (c content, err error) {
	size, err := Size(d.Path)
	if err != nil {
		return c, err
	}
	c.markAt = max(size-markBeforeEnd, 0) / markBlock * markBlock
	head, headErr := d.read(0, 512) // blkid would take an error for an empty device
	mark, markErr := d.read(c.markAt, len(markText))
	if err = cmp.Or(headErr, markErr); err != nil {
		return c, fmt.Errorf("the volume cannot be read, and was not formatted: %w", err)
	}
	c.marked = string(mark) == markText
	c.reserved = ParseHead(head).Kind == Reserved
	if c.reserved {
		return c, nil
	}
	c.kind, err = mount.NewSafeFormatAndMount(nil, utilexec.New()).GetDiskFormat(d.Path)
	if inProgress := head[126]; c.marked && c.kind == XFS && inProgress != 0 { // mkfs.xfs writes its superblock first
		c.kind = ""
	}
	return c, err
}

func (d Disk) read(at int64, length int) ([]byte, error) {
	f, err := os.Open(d.Path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, length)
	_, err = f.ReadAt(data, at)
	return data, err
}

func (d Disk) write(at int64, data []byte) error {
	f, err := os.OpenFile(d.Path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, at)
	return errors.Join(err, f.Sync(), f.Close())
}

// format runs a command on a disk that is blank or marked.
func (d Disk) format(c content, stdin string, command ...string) error {
	if d.ReadOnly {
		return fmt.Errorf("%w, as it is empty and read-only: make a ReadOnlyMany claim from a snapshot or from another claim", ErrForeign)
	}
	if !c.marked {
		var from int64
		if c.reserved {
			from = HeaderSize
		}
		if blank, err := d.IsBlank(from, backend.MaxVolumeSize); err != nil || !blank {
			return cmp.Or(err, fmt.Errorf("%w, as it has data of an unknown kind: use it as a block volume, or repair it", ErrForeign))
		}
		if err := d.write(c.markAt, []byte(markText)); err != nil {
			return err
		}
	}
	if err := d.zeroAroundMark(c); err != nil {
		return err
	}
	if _, err := run(stdin, append(command, d.Path)...); err != nil {
		return err
	}
	return d.unmark(c)
}

// zeroAroundMark keeps the chunk of the mark blank. On some releases of CurveBS, writing the mark makes the rest of its
// chunk show the data of deleted volumes, and a new LUKS device would then seem to be in use.
func (d Disk) zeroAroundMark(c content) error {
	size, err := Size(d.Path)
	if err != nil {
		return err
	}
	for _, r := range []struct{ from, to int64 }{{max(markBlock, size-backend.MaxChunkSize), c.markAt}, {c.markAt + markBlock, size}} {
		if r.from >= r.to {
			continue
		}
		blank, err := d.IsBlank(r.from, r.to)
		if err == nil && !blank {
			err = d.write(r.from, make([]byte, r.to-r.from))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// unmark removes the mark, unless the format has written over it.
func (d Disk) unmark(c content) error {
	if found, err := d.read(c.markAt, len(markText)); err != nil || string(found) != markText || d.ReadOnly {
		return err
	}
	return d.write(c.markAt, make([]byte, len(markText)))
}

// run runs a program, which is killed if the driver dies, so that it cannot race with the next driver.
func run(stdin string, command ...string) (string, error) {
	runtime.LockOSThread() // the signal follows the thread
	defer runtime.UnlockOSThread()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin, cmd.SysProcAttr = strings.NewReader(stdin), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %.500s", command[0], err, strings.Join(strings.Fields(string(out)), " "))
	}
	return string(out), err
}

func exitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return -1
}

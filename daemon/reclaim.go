package daemon

import (
	"errors"
	"os"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// protectFromReclaim does what Linux offers to the server of a block device. When memory is short, the kernel frees it
// by writing dirty pages to that device, so the server must neither wait for such writes nor be killed for them.
//
// It signals every thread, so it must run before a device is attached by ioctl, whose thread takes no signals.
func protectFromReclaim() error {
	var flusher error
	// An IO flusher starts no IO when it allocates memory, and is throttled only for the disks that it writes to. The
	// flag is set for each thread, and new threads inherit it.
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0); errno != 0 {
		flusher = os.NewSyscallError("PR_SET_IO_FLUSHER", errno)
	}
	return errors.Join(flusher, lockProgram(), avoidOOMKiller())
}

// lockProgram keeps the pages of the program in memory once they are used, so that no request needs a free page to read
// code. mlockall would also pin the memory of vhost-user guests, and keep the Go runtime from returning any.
func lockProgram() error {
	self, err := procfs.Self()
	if err != nil {
		return err
	}
	regions, err := self.ProcMaps()
	if err != nil {
		return err
	}
	program, err := self.Executable()
	for _, r := range regions {
		if err == nil && r.Pathname == program {
			const onFault = 1 // MLOCK_ONFAULT
			if _, _, errno := unix.Syscall(unix.SYS_MLOCK2, r.StartAddr, r.EndAddr-r.StartAddr, onFault); errno != 0 {
				err = os.NewSyscallError("mlock2", errno)
			}
		}
	}
	return err
}

// avoidOOMKiller gives a gateway the score of the package's unit, unless somebody has chosen one.
func avoidOOMKiller() error {
	const path = "/proc/self/oom_score_adj"
	if now, err := os.ReadFile(path); err != nil || strings.TrimSpace(string(now)) != "0" {
		return err
	}
	return os.WriteFile(path, []byte("-900"), 0)
}

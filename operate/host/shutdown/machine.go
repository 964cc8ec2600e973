package shutdown

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// takeDownTime bounds the wait for users once no job is left that would stop them.
const takeDownTime = 10 * time.Second

// Release saves and disconnects devices during a shutdown. unmap asks a device's gateway to unmap it by force, and may
// fail.
func Release(ctx context.Context, devices []int, unmap func(path string) error, say func(line string)) {
	release(ctx, linux{unmap: unmap}, devices, say)
}

type linux struct {
	system kernel.System
	unmap  func(path string) error
}

func (linux) othersRun(ctx context.Context) bool {
	found, err := listJobs(ctx)
	return err != nil || found.othersRun
}

func (l linux) activity(device int) (kernel.Activity, bool) {
	st, err := l.system.Connection(device)
	a, _ := l.system.Activity(device) // without counters, the probes decide
	return a, st.Connected || err != nil
}

// probe reads past the page cache. An error is an answer too.
func (linux) probe(device int) {
	f, err := os.OpenFile(kernel.DevicePath(device), os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return
	}
	defer f.Close()
	if page, err := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS); err == nil {
		_, _ = f.Read(page)
		_ = unix.Munmap(page)
	}
}

// save syncs everything, since mounts of other namespaces cannot be reached from here. The first sync leaves little for
// the unmounts to write, and the second is for what could not be unmounted.
func (linux) save(device int) error {
	unix.Sync()
	ctx, cancel := context.WithTimeout(context.Background(), takeDownTime)
	defer cancel()
	defer unix.Sync()
	return TakeDown(ctx, kernel.DevicePath(device))
}

// disconnect asks the gateway first. The driver waits for a socket that is full, and only the gateway can break that.
func (l linux) disconnect(device int) error {
	if l.unmap(kernel.DevicePath(device)) == nil {
		return nil
	}
	driver, err := kernel.Open()
	if err != nil {
		return err
	}
	defer driver.Close()
	return driver.Disconnect(device)
}

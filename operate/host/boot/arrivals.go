package boot

import (
	"context"
	"os"
	"path/filepath"
	"time"
)

// systemd learns of a device only when udev has read it, and udev gives up after three minutes. A volume can be mapped
// hours before it can be read, as that needs only the MDS. So Arrivals has udev try again until systemd knows the device.

const (
	lookEvery = 3 * time.Second
	// udevLag is how long after a device its partitions and logical volumes may come.
	udevLag = 10 * time.Second
	// probeEvery is the pause before udev is asked again, while it has nothing to do.
	probeEvery = 30 * time.Second
)

// Arrivals follows new devices until the units that need them are started. The zero value is ready to use.
type Arrivals struct {
	// unknown has the devices that systemd does not know yet, by their names, with the time of udev's last attempt.
	unknown       map[string]time.Time
	looked, until time.Time
	// root and start stand for "/" and startWaiting in tests.
	root  string
	start func(context.Context) ([]string, map[string]bool, error)
}

// Add notes a device, such as /dev/nbd0. Without systemd, or as another user than root, it does nothing.
func (a *Arrivals) Add(path string) {
	if a.start == nil && a.has("/run/systemd/system") && os.Geteuid() == 0 {
		a.start = startWaiting
	}
	if a.start == nil {
		return
	}
	if a.unknown == nil {
		a.unknown = map[string]time.Time{}
	}
	a.unknown[filepath.Base(path)] = time.Now()
}

func (a *Arrivals) has(path string) bool {
	_, err := os.Stat(a.root + path)
	return err == nil
}

// Look starts the units whose devices have come, and returns their names. Call it again for as long as more is true.
func (a *Arrivals) Look(ctx context.Context) (started []string, more bool, err error) {
	more = len(a.unknown) > 0 || a.looked.Before(a.until)
	if !more || time.Since(a.looked) < lookEvery {
		return nil, more, nil
	}
	a.looked = time.Now()
	busy := a.has("/run/udev/queue")
	started, active, err := a.start(ctx)
	if busy || len(a.unknown) > 0 {
		a.until = time.Now().Add(udevLag)
	}
	for name, probed := range a.unknown {
		switch {
		case active["dev-"+name+".device"] || !a.has("/sys/block/"+name+"/pid") || !a.has("/run/udev/control"):
			delete(a.unknown, name)
		case !busy && time.Since(probed) >= probeEvery:
			a.unknown[name] = time.Now()
			_ = os.WriteFile(a.root+"/sys/block/"+name+"/uevent", []byte("change"), 0) // the next look tries again
		}
	}
	return started, true, err
}

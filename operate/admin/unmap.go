package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
	"github.com/opencurve/curve-nbd/operate/host/shutdown"
)

// UnmapOptions applies to Unmap and UnmapAll.
type UnmapOptions struct {
	Host
	// Unmount first takes down what is built on a device, and waits for its users. Force detaches a device that is in use.
	Unmount, Force bool
	// MissingOK succeeds when there is nothing to unmap.
	MissingOK bool
}

// Unmap detaches a device, given by its path, a link or its volume, and removes its line from the table.
func Unmap(ctx context.Context, g Gateway, target string, o UnmapOptions) error {
	name, err := curvetab.ParseImage(deviceOf(target))
	if err != nil {
		return err
	}
	runs, err := g.Runs(ctx)
	if runs {
		err = o.unmapNamed(ctx, g, name)
	} else if err == nil {
		err = cmp.Or(g.checkOrphans(name.Volume), notMapped(name))
	}
	if errors.Is(err, backend.ErrNotFound) && o.MissingOK {
		return nil
	} else if errors.Is(err, backend.ErrBusy) && !o.Unmount && !o.Force {
		return fmt.Errorf("%w; --unmount takes down what is on it, and waits for its users", err)
	}
	return err
}

// notMapped returns the error for a volume without a device. curveadm matches on its text.
func notMapped(name curvetab.Image) error {
	return fmt.Errorf("%w: %s is not mapped here", backend.ErrNotFound, name.Volume)
}

func (o UnmapOptions) unmapNamed(ctx context.Context, g Gateway, name curvetab.Image) error {
	n, err := Call(ctx, g, o.namesAt)
	if err != nil {
		return err
	}
	n.noteOwn(g.Notes, name)
	d, err := n.deviceToUnmap(ctx, name)
	if err == nil {
		err = o.unmap(ctx, g, d)
	}
	if _, missing := os.Stat(o.Tab); err != nil || errors.Is(missing, os.ErrNotExist) {
		return err
	}
	// A volume with further devices keeps their lines.
	isLast := !slices.ContainsFunc(n.list.Devices, func(other *controlpb.Device) bool {
		return other != d && other.Volume == d.Volume && other.CurveCluster == d.CurveCluster
	})
	isOurs := n.linesOf(ctx, d)
	err = curvetab.Edit(o.Tab, func(t *curvetab.Table) {
		t.Remove(func(e curvetab.Entry) bool { return (isLast || e.Device == d.Path) && isOurs(e) })
	})
	if err != nil {
		return fmt.Errorf("%s is unmapped, but will be mapped again at boot: %w", d.Volume, err)
	}
	return nil
}

// deviceToUnmap returns the one device that a path or a volume's name means. Another user's name means none.
func (n names) deviceToUnmap(ctx context.Context, name curvetab.Image) (d *controlpb.Device, err error) {
	var found []*controlpb.Device
	if index, notDevice := kernel.ParseDevice(name.String()); notDevice == nil {
		found = slices.DeleteFunc(slices.Clone(n.list.Devices), func(d *controlpb.Device) bool { return d.Path != kernel.DevicePath(index) })
	} else if found, err = n.devicesOf(ctx, name); err != nil {
		return nil, err
	}
	if len(found) == 0 {
		return nil, notMapped(name)
	} else if len(found) > 1 {
		return nil, fmt.Errorf("%w: %s has more than one device: say which", backend.ErrInvalid, name.Volume)
	}
	d = found[0]
	mappedAs, _ := curvetab.ParseImage(d.Image)
	if mds, _ := n.mdsOf(name); mds != nil && name.User != cmp.Or(mappedAs.User, n.served.GetUser()) {
		return nil, fmt.Errorf("the name is of user %q, and %s was mapped as user %q: correct the name, or give the device", name.User, d.Path, cmp.Or(mappedAs.User, n.served.GetUser()))
	}
	return d, nil
}

// UnmapAll unmaps all devices, even if some fail. They stay in the table.
func UnmapAll(ctx context.Context, g Gateway, o UnmapOptions) error {
	devices, err := Mapped(ctx, g)
	errs := make([]error, len(devices))
	var saying sync.Mutex
	notes := g.Notes
	g.Notes = func(line string) {
		saying.Lock()
		defer saying.Unlock()
		notes.add("%s", line)
	}
	// One after the other, but a device that waits for its users or its cluster does not hold up the rest.
	var all sync.WaitGroup
	for i, d := range devices {
		waiting, done := context.WithTimeout(ctx, headStart)
		all.Go(func() {
			defer done()
			if err := o.unmap(ctx, g, d); !errors.Is(err, backend.ErrNotFound) {
				errs[i] = err
			}
		})
		<-waiting.Done()
	}
	all.Wait()
	return errors.Join(append(errs, err)...)
}

const (
	// headStart is how long UnmapAll waits for one device before it begins with the next.
	headStart = 2 * time.Second
	// busyPause is between attempts to unmap a device that is in use.
	busyPause = 500 * time.Millisecond
)

// unmap detaches a device. With Unmount it also waits for the users that no layer shows, such as a process that has the
// device open, or a container with a mount of its own.
func (o UnmapOptions) unmap(ctx context.Context, g Gateway, d *controlpb.Device) error {
	if d.State == device.StateConnecting {
		return fmt.Errorf("%w: %s is just being mapped", backend.ErrBusy, d.Volume)
	}
	waiting, cancel := context.WithTimeout(ctx, g.Timeout)
	defer cancel()
	for {
		if o.Unmount {
			if err := shutdown.TakeDown(waiting, d.Path); err != nil && !o.Force {
				return err
			}
		}
		err := g.Ask(ctx, func(deadline context.Context, gw *control.Client) error { return g.unmapIdle(deadline, gw, d, o.Force) })
		if !o.Unmount || o.Force || !errors.Is(err, backend.ErrBusy) || !waits.Sleep(waiting, busyPause) {
			return err
		}
	}
}

// unmapIdle unmaps a device. If that is busy it waits for udev, which opens a device
// whenever a process that could write to it has closed it, and tries again.
func (g Gateway) unmapIdle(ctx context.Context, gw *control.Client, d *controlpb.Device, force bool) error {
	req := &controlpb.UnmapDeviceRequest{Target: d.Path, Volume: d.Volume, Force: force}
	_, err := gw.UnmapDevice(ctx, req)
	if errors.Is(err, backend.ErrBusy) && !force && hasUdev() && awaitUdev(ctx) == nil {
		_, err = gw.UnmapDevice(ctx, req)
	}
	if err == nil {
		_ = awaitUdev(ctx) // wait until udev has removed the links
		g.Notes.add("unmapped %s from %s", plain.Name(d.Volume), d.Path)
	}
	return err
}

package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/curvetab"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// MapOptions applies to Map and MapAll.
type MapOptions struct {
	Host
	// Start starts a gateway in the background if none runs.
	Start bool
	// Boot has Map add the device to the table.
	Boot bool
	// Retry is how long MapAll tries again what may work later: at boot the gateway or its cluster may come late.
	Retry time.Duration
	// UntilDone has MapAll try every entry until it works, and start the systemd units that have waited for one.
	UntilDone bool
	// Mapped, if set, is called for each new device once it is usable.
	Mapped func(*controlpb.Device) error
}

// MapVolume asks a gateway for a device. A gateway of release 3 ignores a request for standby, so its device is removed again.
func MapVolume(ctx context.Context, gw *control.Client, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	d, err := gw.MapVolume(ctx, req)
	if err == nil && req.Standby && !d.Standby {
		_, err := gw.UnmapDevice(ctx, &controlpb.UnmapDeviceRequest{Target: d.Path, Force: true})
		return nil, errors.Join(fmt.Errorf("%w: the running gateway is too old for a device in standby: upgrade it", backend.ErrNotSupported), err)
	}
	return d, err
}

// Map attaches a volume as a block device. req.Volume may be in Curve's spelling; on CurveBS such a device is added to
// the table even without Boot. It returns the device if there is one, even with an error about the table.
func Map(ctx context.Context, g Gateway, req *controlpb.MapVolumeRequest, o MapOptions) (*controlpb.Device, error) {
	name, err := curvetab.ParseImage(req.Volume)
	if err != nil {
		return nil, err
	}
	if req = proto.CloneOf(req); name.IsCurves() {
		req.Volume, req.Image = name.Volume, req.Volume
	}
	if o.Start {
		if err := o.ensureGateway(ctx, g, name); err != nil {
			return nil, err
		}
	}
	return Call(ctx, g, func(deadline context.Context, gw *control.Client) (*controlpb.Device, error) {
		asCurve, err := o.checkGateway(deadline, g, gw, name)
		if err != nil {
			return nil, err
		}
		d, err := MapVolume(deadline, gw, req)
		if err != nil {
			return nil, err
		}
		if o.Boot || asCurve {
			entry := curvetab.EntryOf(d, req)
			if asCurve {
				entry.Image = name.Absolute().String()
			}
			err = curvetab.Edit(o.Tab, func(t *curvetab.Table) { t.Put(entry, asCurve && !req.Shared) })
			if err != nil {
				err = fmt.Errorf("%s is mapped to %s, but will not be at boot: %w", d.Volume, d.Path, err)
			}
			if err != nil && !o.Boot { // the user has asked only for the device
				g.Notes.add("warning: %s", plain.Lines(err.Error()))
				err = nil
			}
		}
		return d, errors.Join(err, o.announce(deadline, d))
	})
}

// announce waits for the links of a new device, and calls Mapped.
func (o MapOptions) announce(ctx context.Context, d *controlpb.Device) error {
	if awaitUdev(ctx, deviceLink(d.Volume)); o.Mapped == nil {
		return nil
	}
	return o.Mapped(d)
}

// UnmapOptions applies to Unmap and UnmapAll.
type UnmapOptions struct {
	Host
	// Unmount unmounts the file systems first. Force detaches a device that is in use.
	Unmount, Force bool
	// MissingOK succeeds when there is nothing to unmap.
	MissingOK bool
}

// Unmap detaches a device, given by its path, a link or its volume, and removes it from the table.
func Unmap(ctx context.Context, g Gateway, target string, o UnmapOptions) error {
	name, err := curvetab.ParseImage(deviceOf(target))
	if err != nil {
		return err
	}
	return g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		if err := o.checkUnmap(deadline, g, gw, name); err != nil {
			return err
		}
		if o.Unmount {
			if err := unmountTarget(deadline, gw, name.Volume); err != nil {
				return err
			}
		}
		d, err := g.unmapIdle(deadline, gw, name.Volume, o.Force)
		if errors.Is(err, backend.ErrNotFound) && o.MissingOK {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := os.Stat(o.Tab); err != nil {
			return nil // nothing is mapped at boot
		}
		err = curvetab.Edit(o.Tab, func(t *curvetab.Table) {
			t.Remove(func(e curvetab.Entry) bool { return e.Device == d.Path })
		})
		if err != nil {
			return fmt.Errorf("%s is unmapped, but will be mapped again at boot: %w", d.Volume, err)
		}
		return nil
	})
}

// UnmapAll unmaps all devices, even if some fail. They stay in the table.
func UnmapAll(ctx context.Context, g Gateway, o UnmapOptions) error {
	list, err := Call(ctx, g, func(deadline context.Context, gw *control.Client) (*controlpb.DeviceList, error) {
		return gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
	})
	if isUnreachable(err) && o.MissingOK {
		return strays(err)
	}
	errs := []error{err}
	for _, d := range list.GetDevices() {
		errs = append(errs, g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
			if o.Unmount {
				if err := unmountDevice(deadline, d.Path); err != nil {
					return err
				}
			}
			_, err := g.unmapIdle(deadline, gw, d.Path, o.Force)
			return err
		}))
	}
	return errors.Join(errs...)
}

// strays returns an error if devices are left that only a gateway could unmap.
func strays(unreachable error) error {
	var system kernel.System
	indices, err := system.Devices()
	if err != nil {
		return err
	}
	var left []string
	for _, index := range indices {
		if st, err := system.State(index); err == nil && st.Connected && device.IsBackend(st.Backend) {
			left = append(left, kernel.DevicePath(index))
		}
	}
	if len(left) == 0 {
		return nil
	}
	return fmt.Errorf("%s cannot be unmapped while no gateway runs: %w", strings.Join(left, ", "), unreachable)
}

// unmapIdle unmaps a device. If that is busy it waits for udev, which opens a device
// whenever a process that could write to it has closed it, and tries again.
func (g Gateway) unmapIdle(ctx context.Context, gw *control.Client, target string, force bool) (*controlpb.Device, error) {
	req := &controlpb.UnmapDeviceRequest{Target: target, Force: force}
	d, err := gw.UnmapDevice(ctx, req)
	if errors.Is(err, backend.ErrBusy) && awaitUdev(ctx, "") {
		d, err = gw.UnmapDevice(ctx, req)
	}
	if err == nil {
		awaitUdev(ctx, "") // the names go
		g.Notes.add("unmapped %s from %s", plain.Name(d.Volume), d.Path)
	}
	return d, err
}

// unmountTarget is unmountDevice for one device, or for all devices of a volume. If nothing is
// mapped, it leaves the error to unmap.
func unmountTarget(ctx context.Context, gw *control.Client, target string) error {
	list, err := gw.ListDevices(ctx, &controlpb.ListDevicesRequest{})
	if err != nil {
		return err
	}
	if index, err := kernel.ParseDevice(target); err == nil {
		target = kernel.DevicePath(index)
	}
	for _, d := range list.Devices {
		if d.Path == target || d.Volume == target {
			if err := unmountDevice(ctx, d.Path); err != nil {
				return err
			}
		}
	}
	return nil
}

// unmountPause is between attempts to unmount what is in use.
const unmountPause = 200 * time.Millisecond

// unmountDevice unmounts the file systems of a device and of its partitions, with all that
// is mounted below them. While they are in use it tries again: at a shutdown, services end
// at the same time.
func unmountDevice(ctx context.Context, path string) error {
	index, err := kernel.ParseDevice(path)
	if err != nil {
		return err
	}
	var refused error
	for {
		mounted, err := kernel.System{}.Mounted(index)
		if err != nil || len(mounted) == 0 {
			return err
		}
		// Unmounting one may unmount others.
		said, err := exec.CommandContext(ctx, "umount", "--all-targets", "--recursive", mounted[0]).CombinedOutput()
		if err == nil {
			continue
		}
		if ctx.Err() == nil || refused == nil {
			refused = fmt.Errorf("unmount %s: %w: %s", mounted[0], err, strings.TrimSpace(string(said)))
		}
		if !await.Sleep(ctx, unmountPause) {
			return refused
		}
	}
}

// udevPatience bounds how long a command waits for udev, which may be at work on
// others' devices too.
const udevPatience = 10 * time.Second

// udevSocket is there when udev runs.
const udevSocket = "/run/udev/control"

// deviceLink is the name that our rule has udev give to the device of a volume.
func deviceLink(volume string) string { return filepath.Join("/dev/curve", device.LinkName(volume)) }

// deviceOf follows a link, such as udev makes, to the device. What is no link stays.
func deviceOf(text string) string {
	if !strings.HasPrefix(text, "/dev/") {
		return text
	}
	path, err := filepath.EvalSymlinks(text)
	if err != nil {
		return text
	}
	return path
}

// awaitUdev waits until udev has dealt with what has happened to devices so far, or,
// with a link, until that is there. False when there is no udev, or it takes too long:
// names are a convenience, nothing fails for want of them.
func awaitUdev(ctx context.Context, link string) bool {
	if _, err := os.Stat(udevSocket); err != nil {
		return false
	}
	args := []string{"settle", fmt.Sprintf("--timeout=%d", int(udevPatience.Seconds()))}
	if _, err := os.Lstat(link); errors.Is(err, fs.ErrNotExist) && link != "" { // else it may be another's
		args = append(args, "--exit-if-exists="+link)
	}
	return exec.CommandContext(ctx, "udevadm", args...).Run() == nil
}

package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/operate/host/shutdown"
)

// Mapped lists the devices of a gateway. Without a gateway the list is empty, if the kernel confirms that.
func Mapped(ctx context.Context, g Gateway) ([]*controlpb.Device, error) {
	if runs, err := g.Runs(ctx); err != nil {
		return nil, err
	} else if !runs {
		return nil, g.checkOrphans("")
	}
	list, err := Call(ctx, g, func(deadline context.Context, gw *control.Client) (*controlpb.DeviceList, error) {
		return gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
	})
	return list.GetDevices(), err
}

func (g Gateway) absent() error {
	return fmt.Errorf("%w: no gateway answers at %s: start one with `curve-nbd serve`, or name its socket with --control or CURVE_CONTROL", control.ErrUnreachable, g.Address)
}

// checkOrphans is called when no gateway runs. It returns an error if the kernel still has a device that a gateway may
// have left, and that matches target. target is a device, a volume, or "" for all.
func (g Gateway) checkOrphans(target string) error {
	asked, notDevice := kernel.ParseDevice(target)
	link := device.LinkName(strings.TrimPrefix(target, "/"))
	left, err := connected(func(index int, backend string) bool {
		isOurs := device.IsBackend(backend) || backend == "" && g.hasRun() // before Linux 5.14, a device does not show whose it is
		if notDevice == nil {
			return isOurs && index == asked
		}
		return isOurs && (target == "" || backend == "" || strings.HasSuffix(backend, " "+link) || strings.HasSuffix(backend, "/"+link))
	})
	if err != nil || len(left) == 0 {
		return err
	}
	var paths []string
	for _, index := range left {
		paths = append(paths, kernel.DevicePath(index))
	}
	return fmt.Errorf("the kernel still has devices, whose IO waits; %s cannot be unmapped while no gateway runs: %w", strings.Join(paths, ", "), g.absent())
}

// connected returns those of the kernel's connected devices that a function selects.
func connected(which func(index int, backend string) bool) (found []int, err error) {
	var system kernel.System
	indices, err := system.Devices()
	if errors.Is(err, fs.ErrNotExist) { // no sysfs, and without one nothing can be mapped
		return nil, nil
	}
	for _, index := range indices {
		st, bad := system.Connection(index)
		err = errors.Join(err, bad)
		if st.Connected && which(index, st.Backend) {
			found = append(found, index)
		}
	}
	return found, err
}

// forceTimeout is enough for a gateway to disconnect a device. After that it only waits for the device's users.
const forceTimeout = 4 * time.Second

// Release saves and disconnects devices during a shutdown of the machine: those with the given paths, or else those of
// all gateways. At any other time it does nothing.
func Release(ctx context.Context, g Gateway, paths []string) error {
	if underWay, err := shutdown.UnderWay(ctx); !underWay {
		return err
	}
	devices, err := connected(func(index int, backend string) bool {
		return slices.Contains(paths, kernel.DevicePath(index)) || len(paths) == 0 && device.IsBackend(backend)
	})
	g.Timeout = forceTimeout
	shutdown.Release(ctx, devices, func(path string) error {
		return g.Ask(context.WithoutCancel(ctx), func(deadline context.Context, gw *control.Client) error {
			_, err := gw.UnmapDevice(deadline, &controlpb.UnmapDeviceRequest{Target: path, Force: true})
			return err
		})
	}, g.Notes)
	return err
}

// StatusIfRuns returns nil without an error only if it is certain that no gateway runs.
func StatusIfRuns(ctx context.Context, g Gateway) (*controlpb.Status, error) {
	if runs, err := g.Runs(ctx); !runs {
		return nil, err
	}
	return Call(ctx, g, GetStatus)
}

// CheckNoneWaits returns an error if a gateway that is absent may have left devices, which wait for the next one.
func CheckNoneWaits(g Gateway) error {
	if !g.hasRun() {
		return nil
	}
	return g.checkOrphans("")
}

// hasRun says whether a gateway may have run on the socket since the boot.
func (g Gateway) hasRun() bool {
	_, err := os.Stat(strings.TrimPrefix(g.Address, "unix:") + ".devices")
	return !errors.Is(err, fs.ErrNotExist)
}

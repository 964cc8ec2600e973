package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/curvetab"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// mapAllPause is between attempts of map --all --retry.
const mapAllPause = time.Second

// mapAll maps all entries of the table, even if some fail. With --retry it tries those
// again: at boot the gateway or its cluster may come later.
func mapAll(ctx *cli.Context) error {
	t, err := curvetab.Read(ctx.String("tab"))
	if err != nil {
		return err
	}
	entries := t.Entries()
	if len(entries) == 0 {
		return nil
	}
	if !ctx.Bool("no-start") {
		first, _ := curvetab.ParseImage(entries[0].Image) // mapEntry says what is wrong
		if err := ensureGateway(ctx, first); err != nil {
			return err
		}
	}
	deadline := time.Now().Add(ctx.Duration("retry"))
	var lasting []error
	for {
		var failed []curvetab.Entry
		var passing []error
		for _, e := range entries {
			switch err := mapEntry(ctx, e); {
			case err == nil:
			case comesAndGoes(err):
				failed, passing = append(failed, e), append(passing, err)
			default:
				lasting = append(lasting, err)
			}
		}
		if entries = failed; len(entries) == 0 || time.Until(deadline) < mapAllPause {
			return errors.Join(append(lasting, passing...)...)
		}
		select {
		case <-time.After(mapAllPause):
		case <-ctx.Done():
			return errors.Join(append(lasting, passing...)...)
		}
	}
}

// comesAndGoes says whether the call may succeed later by itself.
func comesAndGoes(err error) bool {
	code := exitCode(err)
	return code == exitUnreachable || code == exitBusy || errors.Is(err, context.DeadlineExceeded)
}

// mapEntry maps an entry unless it is mapped, and mounts it if it has a mount point.
func mapEntry(ctx *cli.Context, e curvetab.Entry) error {
	name, err := curvetab.ParseImage(e.Image)
	if err != nil {
		return err
	}
	var path string
	err = withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
		asCurve, err := checkGateway(deadline, ctx, name, gw)
		if err != nil {
			return fmt.Errorf("%s: %w", e.Image, err)
		}
		req, err := e.Request(asCurve)
		if err != nil {
			return err
		}
		d, err := gw.MapVolume(deadline, req)
		if exitCode(err) == exitExists { // as it should be
			path, err = devicePathOf(deadline, gw, name.Volume)
			return err
		}
		if err != nil {
			return err
		}
		awaitUdev(deadline, deviceLink(d.Volume))
		path = d.Path
		_, err = fmt.Fprintln(ctx.App.Writer, d.Path)
		return err
	})
	if err != nil || path == "" {
		return err
	}
	return e.Mount(ctx.Context, path) // without a deadline: it may replay a journal
}

// devicePathOf returns a device of a volume, "" if it has none.
func devicePathOf(ctx context.Context, gw *control.Client, volume string) (string, error) {
	list, err := gw.ListDevices(ctx, &controlpb.ListDevicesRequest{})
	for _, d := range list.GetDevices() {
		if d.Volume == strings.TrimPrefix(volume, "/") {
			return d.Path, nil
		}
	}
	return "", err
}

// unmapAll unmaps all devices, even if some fail.
func unmapAll(ctx *cli.Context) error {
	var list *controlpb.DeviceList
	err := withGateway(ctx, func(deadline context.Context, gw *control.Client) (err error) {
		list, err = gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
		return err
	})
	if exitCode(err) == exitUnreachable && ctx.Bool("missing-ok") {
		return strays(err)
	}
	errs := []error{err}
	for _, d := range list.GetDevices() {
		errs = append(errs, withGateway(ctx, func(deadline context.Context, gw *control.Client) error {
			if ctx.Bool("unmount") {
				if err := unmountDevice(deadline, d.Path); err != nil {
					return err
				}
			}
			gone, err := unmapIdle(deadline, gw, d.Path, ctx.Bool("force"))
			if err == nil {
				fmt.Fprintf(ctx.App.ErrWriter, "unmapped %s from %s\n", plain.Name(gone.Volume), gone.Path)
			}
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
func unmapIdle(ctx context.Context, gw *control.Client, target string, force bool) (*controlpb.Device, error) {
	req := &controlpb.UnmapDeviceRequest{Target: target, Force: force}
	d, err := gw.UnmapDevice(ctx, req)
	if exitCode(err) == exitBusy && awaitUdev(ctx, "") {
		d, err = gw.UnmapDevice(ctx, req)
	}
	if err == nil {
		awaitUdev(ctx, "") // the names go
	}
	return d, err
}

// unmountTarget is unmountDevice for a device or for those of a volume. If nothing is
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
		select {
		case <-time.After(unmountPause):
		case <-ctx.Done():
			return refused
		}
	}
}

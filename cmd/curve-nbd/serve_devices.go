package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// detachTimeout bounds an unmap whose client has set no earlier deadline.
const detachTimeout = 60 * time.Second

// devices is the gateway's side of map and unmap. The kernel's driver is looked for
// when it is first needed: most gateways map nothing.
type devices struct {
	manager *device.Manager
	driver  lazyDriver
	ioctl   kernel.Ioctl
	system  kernel.System
	log     *slog.Logger
}

// claimer is this program, whatever has been installed in its place since it started.
var claimer = []string{"/proc/self/exe", "claim-device"}

// claimDeviceCommand is for the gateway's own use.
func claimDeviceCommand() *cli.Command {
	return &cli.Command{
		Name: "claim-device", Hidden: true, ArgsUsage: "DEVICE",
		Usage: "claim a block device, write its cache back, and hold it until stdin ends",
		Description: `The gateway has it done by a process of its own: one that waits for a device in the
kernel cannot be killed, and must not be the one that serves it.

   curve-nbd claim-device /dev/nbd0`,
		Action: func(ctx *cli.Context) error {
			args, err := cmdline.Arguments(ctx, "DEVICE")
			if err != nil {
				return err
			}
			return kernel.Claim(args[0], ctx.App.Reader, ctx.App.Writer)
		},
	}
}

// changer is this program too; see claimer.
var changer = []string{"/proc/self/exe", "change-device"}

// changeDeviceCommand is for the gateway's own use.
func changeDeviceCommand() *cli.Command {
	return &cli.Command{
		Name: "change-device", Hidden: true, ArgsUsage: "CHANGE",
		Usage: "change a block device of the gateway, such as its size",
		Description: `The gateway has it done by a process of its own: the kernel may wait for the device,
and who waits in the kernel cannot be killed.

   curve-nbd change-device '{"Index": 0, "Backend": "curve-nbd ID pg-data", "Size": 1073741824}'`,
		Action: func(ctx *cli.Context) error {
			args, err := cmdline.Arguments(ctx, "CHANGE")
			if err != nil {
				return err
			}
			return kernel.System{}.Apply(args[0])
		},
	}
}

// lazyDriver is a kernel.Driver from the first open on.
type lazyDriver struct {
	mu     sync.Mutex
	driver *kernel.Driver
}

func (d *lazyDriver) open() (*kernel.Driver, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.driver == nil {
		var err error
		if d.driver, err = kernel.Open(); err != nil {
			return nil, err
		}
	}
	return d.driver, nil
}

func (d *lazyDriver) close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.driver == nil {
		return nil
	}
	return d.driver.Close()
}

func (d *lazyDriver) Connect(c kernel.Config) (int, error) {
	driver, err := d.open()
	if err != nil {
		return 0, err
	}
	return driver.Connect(c)
}

func (d *lazyDriver) Reconfigure(c kernel.Config) error {
	driver, err := d.open()
	if err != nil {
		return err
	}
	return driver.Reconfigure(c)
}

func (d *lazyDriver) Disconnect(index int) error {
	driver, err := d.open()
	if err != nil {
		return err
	}
	return driver.Disconnect(index)
}

func (d *devices) MapVolume(ctx context.Context, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	spec := device.Spec{
		Volume: req.Volume, Index: kernel.AnyDevice, ReadOnly: req.ReadOnly, Connections: int(req.Connections), BlockSize: req.BlockBytes,
		Timeout: time.Duration(req.TimeoutNs), Reattach: time.Duration(req.ReattachTimeoutNs), Shared: req.Shared, Image: req.Image,
	}
	if req.Device != "" {
		var err error
		if spec.Index, err = kernel.ParseDevice(req.Device); err != nil {
			return nil, err
		}
	}
	loaded, err := d.system.Load(ctx, kernel.Module{MaxDevices: req.NbdsMax, MaxPartitions: req.MaxPart})
	if err != nil {
		return nil, err
	}
	if !loaded && (req.NbdsMax != "" || req.MaxPart != "") {
		d.log.Warn("the nbd module is loaded already: nbds_max and max_part count for nothing")
	}
	if _, err := d.driver.open(); errors.Is(err, backend.ErrNotSupported) {
		if !req.TryIoctl {
			return nil, fmt.Errorf("%w; or map it with --try-ioctl, to a device that goes with this gateway", err)
		}
		spec.Ioctl = true
	}
	mapped, err := d.manager.Map(ctx, spec)
	return deviceMessage(mapped), err
}

func (d *devices) UnmapDevice(ctx context.Context, req *controlpb.UnmapDeviceRequest) (*controlpb.Device, error) {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	gone, err := d.manager.Unmap(ctx, req.Target, req.Force)
	return deviceMessage(gone), err
}

func (d *devices) Devices() []*controlpb.Device {
	var list []*controlpb.Device
	for _, mapped := range d.manager.Devices() {
		list = append(list, deviceMessage(mapped))
	}
	return list
}

func (d *devices) Resized(ctx context.Context, volume string) error {
	return d.manager.Sync(ctx, volume)
}

func deviceMessage(d device.Device) *controlpb.Device {
	return &controlpb.Device{
		Path: d.Path, Volume: d.Volume, State: d.State, Problem: d.Problem, SizeBytes: d.Size, BlockBytes: d.BlockSize, ReadOnly: d.ReadOnly,
		Connections: int32(d.Connections), TimeoutNs: int64(d.Timeout), ReattachTimeoutNs: int64(d.Reattach),
		AttachedAtNs: pb.NsOf(d.Since), Pid: int64(d.PID), Ioctl: d.Ioctl, Image: d.Image,
	}
}

// restoreDevices takes up the devices that the last gateway on this control socket had.
func (f *frontEnds) restoreDevices() error {
	d := f.devices
	f.running.push("device keepers", closeTimeout, func(context.Context) error {
		return errors.Join(d.manager.Close(), d.driver.close())
	})
	if err := d.manager.Restore(f.received.devices); err != nil {
		return fmt.Errorf("devices that were mapped: %w", err)
	}
	return nil
}

// stopDevices leaves the devices to whoever comes next. A successor has their sockets,
// and they stand still from HandOver until it serves them: what can be done before is.
func (f *frontEnds) stopDevices(ctx context.Context) error {
	if !f.successor.asked() {
		return f.devices.manager.Close()
	}
	draining, cancel := context.WithTimeout(ctx, f.ctx.Duration("drain-timeout"))
	defer cancel()
	err := f.nbd.Drain(draining)
	if s, ok := f.store.(inventoryStore); ok {
		// What fails here fails again, and is reported, when the backend is closed.
		if err := s.Sync(ctx); err != nil {
			f.log.Warn("sync before the hand-over", "error", err)
		}
	}
	f.successor.handover.devices = f.devices.manager.HandOver()
	return err
}

// closeStore closes the backend, and keeps for a successor what makes it quick to open.
func (f *frontEnds) closeStore() error {
	err := f.store.Close()
	if s, ok := f.store.(inventoryStore); ok && f.successor.asked() {
		f.successor.handover.inventory = s.Inventory()
	}
	return err
}

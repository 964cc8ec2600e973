package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd"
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

func newDevices(gw *gateway.Gateway, server *nbd.Server, statePath string, shared backend.RecordStore, log *slog.Logger) *devices {
	// /proc/self/exe is this program, whatever has been installed in its place since it started.
	d := &devices{log: log, system: kernel.System{Claimer: []string{"/proc/self/exe", "claim-device"}, Changer: []string{"/proc/self/exe", "change-device"}}}
	d.manager = device.New(device.Options{Gateway: gw, Server: server, Driver: &d.driver, Ioctl: &d.ioctl, System: d.system, StatePath: statePath, Records: shared, Logger: log})
	return d
}

func (d *devices) close() error { return errors.Join(d.manager.Close(), d.driver.close()) }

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
		Timeout: time.Duration(req.TimeoutNs), Reattach: time.Duration(req.ReattachTimeoutNs), Shared: req.Shared, Image: req.Image, Movable: req.Movable, Standby: req.Standby,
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
		AttachedAtNs: pb.NsOf(d.Since), Pid: int64(d.PID), Ioctl: d.Ioctl, Image: d.Image, Standby: d.Standby,
	}
}

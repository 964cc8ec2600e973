package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/daemon/handover"
	"github.com/opencurve/curve-nbd/operate/host/boot"
	"github.com/opencurve/curve-nbd/operate/host/shutdown"
	"github.com/opencurve/curve-nbd/pki"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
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
	curve   *curveClients
	// protect is called before the first device is served.
	protect func()

	mu sync.Mutex // guards since
	// since has the time at which each present problem was first seen. It is not an onset.Board, because each call of
	// troubles replaces the whole map.
	since map[problemKey]time.Time
}

type problemKey struct {
	kind    problem.Kind
	subject problem.Subject
}

func newDevices(curve *curveClients, server *nbd.Server, statePath string, shared backend.RecordStore, log *slog.Logger) *devices {
	// /proc/self/exe is this program, whatever has been installed in its place since it started.
	d := &devices{log: log, curve: curve, system: kernel.System{Claimer: []string{"/proc/self/exe", "claim-device"}, Changer: []string{"/proc/self/exe", "change-device"}}}
	d.manager = device.New(device.Options{Gateway: curve.own, Stores: curve.gatewayOf, Server: server, Driver: &d.driver, Ioctl: &d.ioctl, System: d.system, StatePath: statePath, Records: shared, Logger: log})
	d.protect = sync.OnceFunc(func() {
		if err := protectFromReclaim(); err != nil {
			log.Warn("block devices may stall when memory runs short: the gateway needs Linux 5.6, CAP_SYS_RESOURCE, CAP_IPC_LOCK and a build without cgo", "error", err)
		}
	})
	return d
}

// restore brings back the devices of the last gateway on this control socket.
func (d *devices) restore(handed []device.Handed) error {
	err := d.manager.Restore(handed)
	if len(d.manager.Devices()) > 0 {
		d.protect()
	}
	return err
}

// troubles reports devices that wait or are fenced, swap on a device, and the problems of other CurveBS users' volumes.
func (d *devices) troubles() []backend.Trouble {
	problems := d.curve.problems()
	if mapped := d.manager.Devices(); len(mapped) > 0 {
		if machine, err := shutdown.ReadStack(); err == nil {
			for _, one := range mapped {
				problems = append(problems, machine.SwapProblems(one.Path, one.Volume)...)
			}
		}
	}
	found, since := d.manager.Troubles(defaultStallAfter), map[problemKey]time.Time{}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range problems {
		key := problemKey{p.Kind, p.Subject}
		since[key] = cmp.Or(d.since[key], time.Now())
		found = append(found, backend.TroubleOf(p, since[key]))
	}
	d.since = since
	return found
}

// releaseTime bounds the release of devices. It is below the 90 s after which systemd kills a unit or a session that it
// stops.
const releaseTime = 80 * time.Second

// releaseAtShutdown keeps the gateway serving until its devices are unmapped, if the machine is shutting down, since no
// later gateway would serve them. The systemd units of the package unmap the devices before they stop the gateway, so
// this matters only without them. A helper process does the work, because it blocks on the devices.
func (d *devices) releaseAtShutdown(ctx context.Context, control string) error {
	args := []string{"release-devices", "--config=/dev/null", "--control=" + control, "--within=" + releaseTime.String()}
	mapped := d.manager.Devices()
	if len(mapped) == 0 {
		return nil
	}
	if underWay, err := shutdown.UnderWay(ctx); !underWay {
		if err != nil {
			d.log.Warn("it is not known whether the machine shuts down, so the devices wait for the next gateway", "error", err)
		}
		return nil
	}
	for _, one := range mapped {
		args = append(args, "--only="+one.Path)
	}
	d.log.Info("the machine shuts down: serving until the devices are released", "devices", len(mapped))
	helper := exec.Command("/proc/self/exe", args...)
	helper.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // the terminal is about to hang up
	said, err := helper.CombinedOutput()
	for line := range strings.Lines(string(said)) {
		d.log.Warn(strings.TrimSpace(line))
	}
	return err
}

func (d *devices) close() error { return errors.Join(d.manager.Close(), d.driver.close()) }

func (d *devices) MapVolume(ctx context.Context, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	spec := device.Spec{
		Volume: req.Volume, Index: kernel.AnyDevice, ReadOnly: req.ReadOnly, Connections: int(req.Connections), BlockSize: req.BlockBytes,
		Timeout: time.Duration(req.TimeoutNs), Reattach: time.Duration(req.ReattachTimeoutNs), Shared: req.Shared, Image: req.Image, Movable: req.Movable, Standby: req.Standby,
	}
	spec.OrAny, spec.Guest = req.OrAny, req.Guest
	for _, index := range req.Reserved {
		spec.Reserved = append(spec.Reserved, int(index))
	}
	var err error
	if spec.Store, spec.WholeBlocks, err = d.curve.storeFor(ctx, req); err != nil {
		return nil, err
	}
	if req.Device != "" {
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
	d.protect()
	mapped, err := d.manager.Map(ctx, spec)
	return deviceMessage(mapped), err
}

func (d *devices) UnmapDevice(ctx context.Context, req *controlpb.UnmapDeviceRequest) (*controlpb.Device, error) {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	if req.Volume != "" && !slices.ContainsFunc(d.manager.Devices(), func(one device.Device) bool { return one.Path == req.Target && one.Volume == req.Volume }) {
		return nil, fmt.Errorf("%w: %s is not mapped here", backend.ErrNotFound, req.Volume)
	}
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
		AttachedAtNs: pb.NsOf(d.Since), Pid: int64(d.PID), Ioctl: d.Ioctl, Image: d.Image, Shared: d.Shared, Standby: d.Standby, Guest: d.Guest, CurveCluster: d.Cluster,
	}
}

// startDevices resumes the devices of the previous gateway on this control socket.
func (p *gatewayParts) startDevices(_ context.Context, s *server, handed handover.State) (started, error) {
	c := p.config
	var shared backend.RecordStore
	if p.store.Cluster != nil {
		shared = p.store.Meta
	}
	socket, err := filepath.Abs(c.controlPath)
	if err != nil {
		return started{}, err
	}
	curve := &curveClients{own: p.gw, store: p.store, config: c, owner: cmp.Or(c.Store.Owner, pki.HostName()+" "+socket), log: s.log, others: map[curveLogin]curveClient{}}
	s.running.push("other users of CurveBS", closeTimeout, curve.close)
	p.devices = newDevices(curve, p.nbd, c.controlPath+".devices", shared, s.log)
	s.running.pushClose("device keepers", p.devices.close)
	if err := p.devices.restore(handed.Devices); err != nil {
		return started{}, fmt.Errorf("devices that were mapped: %w", err)
	}
	troubles := func() []backend.Trouble {
		return append(p.devices.troubles(), boot.Troubles(c.controlPath, p.devices.has)...)
	}
	return started{troubles: troubles, dismiss: p.stopDevices}, nil
}

func (d *devices) has(volume string) bool {
	return slices.ContainsFunc(d.manager.Devices(), func(one device.Device) bool { return one.Volume == strings.TrimPrefix(volume, "/") })
}

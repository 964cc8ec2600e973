package csidriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

const (
	// leaseTimeout is how long a node waits for another one's lease, which lasts 10 s by default.
	leaseTimeout = 20 * time.Second
	// restartTime is how long the volume must then stay free, because a gateway that is being replaced may close it for
	// a moment.
	restartTime = 2 * time.Second
	pollEvery   = 200 * time.Millisecond
)

// attachment is a volume on this node. Its Device is nil if it is not mapped.
type attachment struct {
	*controlpb.Device
	export *controlpb.Export
	crypt  media.Crypt
	// all are the devices of the gateway, for any volume.
	all []*controlpb.Device
}

// isLost says that another node has had the volume since, so that all requests fail.
func (a attachment) isLost() bool {
	return a.export.GetLost() != "" || a.GetState() == device.StateMoved
}

// top is the device that pods and file systems use.
func (a attachment) top() string {
	if a.crypt.IsOpen() {
		return a.crypt.Path()
	}
	return a.GetPath()
}

// owns reports whether a mount at one of the volume's paths is of its device, or of an earlier device that is gone.
func (a attachment) owns(at *media.Mount) bool {
	return at.IsOf(a.top()) || at.IsOnNBD() && !slices.ContainsFunc(a.all, func(d *controlpb.Device) bool { return at.IsOf(d.Path) })
}

// cryptOf names the dm-crypt device that a volume has if it is encrypted.
func (n *node) cryptOf(volume string) media.Crypt {
	return media.Crypt("curve-nbd-" + hashOf(n.Gateway.Address+" "+volume))
}

func (n *node) attachment(ctx context.Context, volume string) (attachment, error) {
	return admin.Call(ctx, n.Gateway, func(ctx context.Context, gw *control.Client) (attachment, error) {
		a := attachment{crypt: n.cryptOf(volume)}
		list, err := gw.ListDevices(ctx, &controlpb.ListDevicesRequest{})
		a.all = list.GetDevices()
		i := slices.IndexFunc(a.all, func(d *controlpb.Device) bool { return d.Volume == volume })
		if i < 0 {
			return a, err
		}
		a.Device = list.Devices[i]
		if a.State == device.StateConnecting || a.State == device.StateDetaching {
			return a, status.Errorf(codes.Aborted, "the device of %s is still %s", volume, a.State)
		}
		gateway, err := admin.GetStatus(ctx, gw)
		for _, e := range gateway.GetExports() {
			if e.Name == volume {
				a.export = e
			}
		}
		return a, err
	})
}

// attach maps a volume, once no other node holds its lease. A device in standby need not wait for that.
func (n *node) attach(ctx context.Context, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	volume := req.Volume
	return admin.Call(ctx, n.Gateway, func(ctx context.Context, gw *control.Client) (*controlpb.Device, error) {
		if _, err := find(ctx, gw, volume, false); err != nil {
			return nil, err
		}
		d, refusal := gw.MapVolume(ctx, req)
		for began, held := time.Now(), time.Now(); errors.Is(refusal, backend.ErrBusy); {
			if time.Since(began) > leaseTimeout || !waits.Sleep(ctx, pollEvery) {
				return nil, fmt.Errorf("another node uses the volume, and keeps it until its pod ends or the node falls silent: %w", refusal)
			}
			if v, err := gw.Volume(ctx, volume); err != nil {
				return nil, err
			} else if v.Owner != "" {
				held = time.Now()
			} else if time.Since(held) >= restartTime {
				d, refusal = gw.MapVolume(ctx, req)
			}
		}
		return d, refusal
	})
}

// detach undoes all that a stage has done, unless the volume is still published.
func (n *node) detach(ctx context.Context, volume, staging string) error {
	a, err := n.attachment(ctx, volume)
	if err != nil {
		return err
	}
	if err := unmount(a, staging); err != nil {
		return err
	}
	if err := a.crypt.Close(); err != nil || a.Device == nil {
		return err
	}
	return n.Gateway.Ask(context.WithoutCancel(ctx), func(ctx context.Context, gw *control.Client) error {
		for began := time.Now(); ; waits.Sleep(ctx, pollEvery) { // udev opens a device for a moment
			_, err := gw.UnmapDevice(ctx, &controlpb.UnmapDeviceRequest{Target: volume, Force: a.isLost()})
			if !errors.Is(err, backend.ErrBusy) || time.Since(began) > restartTime {
				return ignoreMissing(err)
			}
		}
	})
}

// unmount removes the mount at the staging path, also from other containers, unless the volume is still published.
func unmount(a attachment, staging string) error {
	// The kernel does not count a bind-mounted device node as a user. After an unmap, that node could lead to another
	// volume.
	if at, err := publications(a, staging); err != nil || len(at) > 0 {
		return cmp.Or(err, status.Errorf(codes.FailedPrecondition, "the volume is still mounted at %s", strings.Join(at, ", ")))
	}
	return media.UnmountEverywhere(staging)
}

// publications lists where a volume is mounted, besides its staging path.
func publications(a attachment, staging string) ([]string, error) {
	return media.OtherMounts(a.top(), staging)
}

package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// MapVolume asks a gateway for a device. A gateway of 0.3.0 ignores a request for standby, so its device is removed again.
func MapVolume(ctx context.Context, gw *control.Client, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	d, err := gw.MapVolume(ctx, req)
	if err == nil && req.Standby && !d.Standby {
		_, err := gw.UnmapDevice(ctx, &controlpb.UnmapDeviceRequest{Target: d.Path, Force: true})
		return nil, errors.Join(fmt.Errorf("%w: the running gateway is too old for a device in standby: upgrade it", backend.ErrNotSupported), err)
	}
	return d, err
}

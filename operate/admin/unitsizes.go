package admin

import (
	"context"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
)

// AddSizesByName is AddSizes for the units of one target. It asks for each volume, and lists no others.
func AddSizesByName(ctx context.Context, gw *control.Client, units []api.Unit) error {
	for i, u := range units {
		v, err := gw.Volume(ctx, u.Volume)
		if isUnreachable(err) {
			return err
		}
		if err == nil && uint64(v.ID) == u.VolumeID {
			units[i].SizeBytes = v.Size
		}
	}
	return nil
}

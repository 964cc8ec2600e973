package csidriver

import (
	"context"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// A capacity is what a pod can use, and is the only figure that Kubernetes gets. The size of a volume is its capacity
// plus, if it is encrypted, its LUKS header.

const (
	mib             = 1 << 20
	defaultCapacity = 1 << 30
)

func (c class) header() int64 {
	if c.encrypted {
		return media.HeaderSize
	}
	return 0
}

// leastSize is what mkfs and the header of LUKS need.
func (c class) leastSize(capabilities []*csi.VolumeCapability) (least int64) {
	for _, one := range capabilities {
		if one.GetMount().GetFsType() == media.XFS {
			least = 300 * mib
		} else if one.GetMount() != nil {
			least = max(least, 8*mib)
		}
	}
	if c.encrypted {
		least = max(least, 2*mib)
	}
	return least + c.header()
}

// sizeWithin returns the smallest size that is a multiple of unit, is not below least, and has its capacity in a range.
func sizeWithin(r *csi.CapacityRange, header, least, unit int64) (int64, error) {
	want, limit := r.GetRequiredBytes(), r.GetLimitBytes()
	if want < 0 || limit < 0 {
		return 0, status.Error(codes.InvalidArgument, "the size is negative")
	}
	if limit == 0 || limit > backend.MaxVolumeSize-header {
		limit = backend.MaxVolumeSize - header
	}
	most := (limit+header)/unit*unit - header
	if want == 0 {
		want = min(defaultCapacity, most)
	}
	want = max(want, least-header, 1)
	if want > most {
		return 0, status.Errorf(codes.OutOfRange, "volumes grow in steps of %s, and none lies between the %d bytes that the claim needs and the limit of %d bytes", plain.Size(unit), want, limit)
	}
	return (want + header + unit - 1) / unit * unit, nil
}

func fits(capacity int64, r *csi.CapacityRange) bool {
	return r.GetRequiredBytes() >= 0 && capacity >= r.GetRequiredBytes() && (r.GetLimitBytes() == 0 || capacity <= r.GetLimitBytes())
}

// grow gives a volume a capacity in a range.
func grow(ctx context.Context, gw *control.Client, v backend.VolumeInfo, r *csi.CapacityRange, header int64) (backend.VolumeInfo, error) {
	unit, _, err := admin.SizeRules(ctx, gw)
	if err != nil {
		return v, err
	}
	size, err := sizeWithin(r, header, v.Size, unit)
	if err != nil {
		return v, err
	}
	return gw.ResizeVolume(ctx, v.Name, size)
}

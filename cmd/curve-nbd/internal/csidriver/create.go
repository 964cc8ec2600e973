package csidriver

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
)

func (c *controller) CreateVolume(ctx context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	class, err := parseClass(req.Parameters)
	if err = cmp.Or(require(req, "name", "volume_capabilities"), checkCapabilities(req.VolumeCapabilities...), err); err != nil {
		return nil, err
	}
	if len(req.MutableParameters) > 0 {
		return nil, status.Error(codes.InvalidArgument, "a VolumeAttributesClass is not supported: put the limits into the StorageClass")
	}
	from := req.VolumeContentSource
	writes := func(c *csi.VolumeCapability) bool { return !onlyReads(c) }
	if from == nil && class.leastSize(req.VolumeCapabilities) > 0 && !slices.ContainsFunc(req.VolumeCapabilities, writes) {
		return nil, status.Error(codes.InvalidArgument, "a ReadOnlyMany claim cannot be formatted: give it a dataSource")
	}
	order := creation{c.Gateway, req, class, volumeName(c.Directory, req), cmp.Or(from.GetSnapshot().GetSnapshotId(), from.GetVolume().GetVolumeId())}
	v, err := admin.Call(ctx, c.Gateway, order.run)
	made := &csi.Volume{VolumeId: v.Name, CapacityBytes: v.Size, ContentSource: from}
	if class.encrypted {
		made.VolumeContext = map[string]string{encryptedKey: "true"}
	}
	return &csi.CreateVolumeResponse{Volume: made}, err
}

// creation is one call of CreateVolume. source is "" for an empty volume.
type creation struct {
	gateway admin.Gateway
	req     *csi.CreateVolumeRequest
	class
	name, source string
}

func (c creation) run(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
	v, err := gw.Volume(ctx, c.name)
	if err == nil {
		return v, c.checkSame(v)
	} else if !errors.Is(err, backend.ErrNotFound) {
		return v, err
	}
	if c.req.VolumeContentSource != nil {
		return c.clone(ctx, gw)
	}
	unit, least, err := admin.SizeRules(ctx, gw)
	if err != nil {
		return v, err
	}
	size, err := sizeWithin(c.req.CapacityRange, max(least, c.leastSize(c.req.VolumeCapabilities)), unit)
	if err != nil {
		return v, err
	}
	return gw.CreateVolume(ctx, backend.VolumeSpec{Name: c.name, Size: size, QoS: c.limits, Geometry: backend.Geometry{BlockSize: c.blockSize}})
}

func (c creation) checkSame(v backend.VolumeInfo) error {
	switch {
	case !fits(v.Size, c.req.CapacityRange), v.Size < c.leastSize(c.req.VolumeCapabilities):
		return status.Errorf(codes.AlreadyExists, "volume %s exists with another size, %s", v.Name, plain.Size(v.Size))
	case !c.hasSource(v):
		return status.Errorf(codes.AlreadyExists, "volume %s exists with another source", v.Name)
	case c.limits != backend.QoS{} && c.limits != v.QoS:
		return status.Errorf(codes.AlreadyExists, "volume %s exists with other limits", v.Name)
	}
	return nil
}

// hasSource is true for any clone that was flattened, which no longer knows its source.
func (c creation) hasSource(v backend.VolumeInfo) bool {
	return v.Cloned == (c.source != "") && (v.SourceName == "" || strings.HasPrefix(v.SourceName+"@", c.source+"@"))
}

package csidriver

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

func (c *controller) CreateVolume(ctx context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	class, err := parseClass(req.Parameters)
	if err == nil {
		class.limits, err = modifyLimits(class.limits, req.MutableParameters)
	}
	if err = cmp.Or(require(req, "name", "volume_capabilities"), err, class.checkCapabilities(req.VolumeCapabilities...)); err != nil {
		return nil, err
	}
	from := req.VolumeContentSource
	order := creation{c.Gateway, req, class, volumeName(c.Directory, req), cmp.Or(from.GetSnapshot().GetSnapshotId(), from.GetVolume().GetVolumeId())}
	if err := order.checkFormattable(); err != nil && from == nil {
		return nil, err
	}
	v, err := admin.Call(ctx, c.Gateway, order.run)
	made := &csi.Volume{VolumeId: v.Name, CapacityBytes: v.Size - class.header(), ContentSource: from, VolumeContext: class.volumeContext()}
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
		return v, c.checkSame(ctx, gw, v)
	} else if !errors.Is(err, backend.ErrNotFound) {
		return v, err
	}
	if err := gw.CheckPool(ctx, c.pool); errors.Is(err, backend.ErrNotFound) || errors.Is(err, backend.ErrNotSupported) {
		return v, status.Errorf(codes.InvalidArgument, "parameter \"pool\" of the StorageClass: %v", err)
	} else if err != nil {
		return v, err
	}
	if c.migratable {
		if curveBS, err := admin.CurveBSOf(ctx, gw); err != nil || curveBS != nil {
			return v, cmp.Or(err, status.Error(codes.InvalidArgument, "volumes on CurveBS cannot migrate between nodes: use a class without migratable"))
		}
	}
	if c.req.VolumeContentSource == nil && !c.encrypted {
		return c.createEmpty(ctx, gw, c.name)
	}
	return c.createInSteps(ctx, gw)
}

func (c creation) createEmpty(ctx context.Context, gw *control.Client, name string) (backend.VolumeInfo, error) {
	size, err := c.size(ctx, gw, c.req.CapacityRange)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	return gw.CreateVolume(ctx, backend.VolumeSpec{Name: name, Size: size, QoS: c.limits, Pool: c.pool, Geometry: backend.Geometry{BlockSize: c.blockSize}})
}

// size returns the size of a volume that gives a pod the capacity which is asked for.
func (c creation) size(ctx context.Context, gw *control.Client, asked *csi.CapacityRange) (int64, error) {
	unit, least, err := admin.SizeRules(ctx, gw)
	if err != nil {
		return 0, err
	}
	return sizeWithin(asked, c.header(), max(least, c.leastSize(c.req.VolumeCapabilities)), unit)
}

// createInSteps makes the volume under another name, and continues where an earlier call has stopped.
func (c creation) createInSteps(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
	unfinished := c.name + unfinishedMark
	v, err := gw.Volume(ctx, unfinished)
	if errors.Is(err, backend.ErrNotFound) {
		v, err = c.begin(ctx, gw, unfinished)
	} else if err == nil && !c.hasSource(v) {
		return v, status.Errorf(codes.AlreadyExists, "volume %s is being made from another source", c.name)
	}
	blank := true
	if err == nil && c.req.VolumeContentSource != nil {
		blank, err = c.finishClone(ctx, gw, v)
	}
	if err == nil && blank && c.encrypted {
		err = c.gateway.WriteHead(ctx, unfinished, media.Reservation())
	}
	if err == nil {
		v, err = c.gateway.RenameWhenClosed(ctx, unfinished, c.name)
	}
	if errors.Is(err, backend.ErrBusy) {
		return v, status.Errorf(codes.Aborted, "the volume is not ready yet: %s", plain.Name(err.Error()))
	} else if err != nil && isFinal(err) {
		err = errors.Join(err, c.cancelRestore(ctx, gw, unfinished), ignoreMissing(c.gateway.DiscardWhenClosed(ctx, unfinished)), c.removeInterim(ctx, gw))
	}
	return v, err
}

func (c creation) begin(ctx context.Context, gw *control.Client, name string) (backend.VolumeInfo, error) {
	if b, is := c.backup(); is {
		return b.beginRestore(ctx, gw, name, c.pool)
	} else if c.req.VolumeContentSource != nil {
		return c.beginClone(ctx, gw, name)
	}
	return c.createEmpty(ctx, gw, name)
}

func (c creation) checkSame(ctx context.Context, gw *control.Client, v backend.VolumeInfo) error {
	head, known, err := headOf(ctx, gw, v)
	switch {
	case err != nil:
		return err
	case known && head.Kind != media.OtherLUKS && head.Header() != c.header():
		return status.Errorf(codes.AlreadyExists, "volume %s exists with another setting of encrypted", v.Name)
	case !fits(v.Size-c.header(), c.req.CapacityRange), v.Size < c.leastSize(c.req.VolumeCapabilities):
		return status.Errorf(codes.AlreadyExists, "volume %s exists with another size, %s", v.Name, plain.Size(v.Size-c.header()))
	case !c.hasSource(v):
		return status.Errorf(codes.AlreadyExists, "volume %s exists with another source", v.Name)
	case c.blockSize != 0 && c.blockSize != v.Geometry.BlockSize:
		return status.Errorf(codes.AlreadyExists, "volume %s exists with another blockSize, %d", v.Name, v.Geometry.BlockSize)
	case c.pool != "" && c.pool != v.Pool:
		return status.Errorf(codes.AlreadyExists, "volume %s exists in another pool, %s", v.Name, backend.PoolName(v.Pool))
	case c.limits != backend.QoS{} && c.limits != v.QoS:
		return status.Errorf(codes.AlreadyExists, "volume %s exists with other limits", v.Name)
	}
	return nil
}

// hasSource reports whether v was made from the request's source. It accepts any flattened clone, which no longer knows
// its source.
func (c creation) hasSource(v backend.VolumeInfo) bool {
	if _, is := c.backup(); is {
		return v.Cloned && (v.Source == 0 || v.Source == backend.FromBackup)
	}
	return v.Cloned == (c.source != "") && (v.SourceName == "" || strings.HasPrefix(v.SourceName+"@", c.source+"@"))
}

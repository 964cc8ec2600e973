package csidriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
)

// clone makes the volume under another name, and continues where an earlier call has stopped.
func (c creation) clone(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
	unfinished := c.name + unfinishedMark
	v, err := gw.Volume(ctx, unfinished)
	if errors.Is(err, backend.ErrNotFound) {
		v, err = c.beginClone(ctx, gw, unfinished)
	} else if err == nil && !c.hasSource(v) {
		return v, status.Errorf(codes.AlreadyExists, "volume %s is being made from another source", c.name)
	}
	if err == nil {
		v, err = c.finishClone(ctx, gw, v)
	}
	if errors.Is(err, backend.ErrBusy) {
		return v, status.Errorf(codes.Aborted, "the clone is not ready yet: %s", plain.Name(err.Error()))
	} else if err != nil && isFinal(err) {
		_, left := admin.Discard(ctx, gw, unfinished)
		err = errors.Join(err, ignoreMissing(left), c.removeInterim(ctx, gw))
	}
	return v, err
}

func (c creation) beginClone(ctx context.Context, gw *control.Client, name string) (backend.VolumeInfo, error) {
	restores := c.req.VolumeContentSource.GetSnapshot() != nil
	source, err := find(ctx, gw, c.source, restores)
	if err != nil {
		return source, fmt.Errorf("the source: %w", err)
	} else if _, err := c.cloneSize(ctx, gw, source.Size); err != nil {
		return source, err
	} else if restores {
		return gw.CloneVolume(ctx, c.source, name)
	}
	if _, err := gw.CreateSnapshots(ctx, []string{c.interim()}); err != nil && !errors.Is(err, backend.ErrExists) {
		return source, err
	}
	return gw.CloneVolume(ctx, c.interim(), name)
}

// interim is the snapshot through which a volume is cloned. Its name lets a repeated call find it.
func (c creation) interim() string { return c.source + "@" + interimMark + hashOf(c.req.Name) }

func (c creation) removeInterim(ctx context.Context, gw *control.Client) error {
	_, err := find(ctx, gw, c.interim(), true)
	if err == nil {
		_, err = gw.RemoveSnapshot(ctx, c.interim())
	}
	return ignoreMissing(err)
}

func (c creation) cloneSize(ctx context.Context, gw *control.Client, source int64) (int64, error) {
	unit, least, err := admin.SizeRules(ctx, gw)
	if err != nil {
		return 0, err
	}
	asked := &csi.CapacityRange{RequiredBytes: cmp.Or(c.req.CapacityRange.GetRequiredBytes(), source), LimitBytes: c.req.CapacityRange.GetLimitBytes()}
	size, err := sizeWithin(asked, max(least, c.leastSize(c.req.VolumeCapabilities)), unit)
	if err == nil && size < source {
		err = status.Errorf(codes.OutOfRange, "%s is less than the source has: ask for at least %s", plain.Size(size), plain.Size(source))
	}
	return size, err
}

func (c creation) finishClone(ctx context.Context, gw *control.Client, v backend.VolumeInfo) (backend.VolumeInfo, error) {
	size, err := c.cloneSize(ctx, gw, v.Size)
	if err == nil {
		err = c.flattenIfDeepest(ctx, gw, v.Name)
	}
	if err == nil { // after the flatten, as CurveBS keeps a snapshot that a clone reads from
		err = c.removeInterim(ctx, gw)
	}
	if err == nil && size > v.Size {
		v, err = gw.ResizeVolume(ctx, v.Name, size)
	}
	if err == nil && c.limits != v.QoS {
		v, err = gw.SetQoS(ctx, v.Name, c.limits)
	}
	if err != nil {
		return v, err
	}
	return gw.RenameVolume(ctx, v.Name, c.name)
}

// flattenIfDeepest keeps each claim below the greatest depth, so that all its snapshots can be restored.
func (c creation) flattenIfDeepest(ctx context.Context, gw *control.Client, name string) error {
	clone := &pb.GetVolumeRequest{Name: []byte(name)}
	depth, err := gw.Layers().GetCloneDepth(ctx, clone)
	if err != nil || depth.Sources < backend.MaxSourceDepth {
		return err
	}
	task, err := gw.Layers().StartFlatten(ctx, clone)
	if err == nil {
		task, err = admin.FollowTask(ctx, c.gateway, task)
	}
	if err != nil {
		return err
	}
	return admin.TaskError(task)
}

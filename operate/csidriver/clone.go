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
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// mostKept is how many snapshots the clones of one claim may keep. The rest of the limit is left for VolumeSnapshots
// and schedules.
const mostKept = backend.MaxSnapshots / 2

func (c creation) beginClone(ctx context.Context, gw *control.Client, name string) (backend.VolumeInfo, error) {
	restores, pool := c.req.VolumeContentSource.GetSnapshot() != nil, backend.PoolName(c.pool)
	source, err := find(ctx, gw, c.source, restores)
	if err != nil {
		return source, fmt.Errorf("the source: %w", err)
	} else if _, _, err := c.checkSource(ctx, gw, source); err != nil { // before CurveBS copies it
		return source, err
	} else if restores {
		return gw.CloneAs(ctx, c.source, backend.VolumeSpec{Name: name, Pool: pool})
	}
	shared, err := gw.Layers().CloneUnchanged(ctx, &controlpb.CloneVolumeRequest{Source: c.source, Name: name, Pool: pool})
	if !errors.Is(err, backend.ErrConflict) {
		return shared.Described(), err
	}
	if _, err := gw.CreateSnapshots(ctx, []string{c.interim()}); err != nil && !errors.Is(err, backend.ErrExists) {
		return source, err
	}
	return gw.CloneAs(ctx, c.interim(), backend.VolumeSpec{Name: name, Pool: pool})
}

// interim is the snapshot through which a volume is cloned. Its name lets a repeated call find it.
func (c creation) interim() string { return c.source + "@" + interimMark + hashOf(c.req.Name) }

func (c creation) removeInterim(ctx context.Context, gw *control.Client) error {
	if c.req.VolumeContentSource.GetVolume() == nil {
		return nil
	}
	_, err := find(ctx, gw, c.interim(), true)
	if err == nil {
		_, err = gw.RemoveSnapshot(ctx, c.interim())
	}
	return ignoreMissing(err)
}

// checkSource refuses a source, or its clone, that does not fit the claim. It returns the size that the claim needs.
func (c creation) checkSource(ctx context.Context, gw *control.Client, v backend.VolumeInfo) (head media.Head, size int64, err error) {
	head, known, err := headOf(ctx, gw, v)
	if known {
		err = c.checkContent(head)
	}
	if err != nil {
		return head, 0, err
	} else if c.blockSize != 0 && c.blockSize != v.Geometry.BlockSize {
		return head, 0, misfit("it has blocks of %d bytes, and the class asks for %d: use a class without blockSize", v.Geometry.BlockSize, c.blockSize)
	}
	usable := max(v.Size-c.header(), 1)
	asked := &csi.CapacityRange{RequiredBytes: cmp.Or(c.req.CapacityRange.GetRequiredBytes(), usable), LimitBytes: c.req.CapacityRange.GetLimitBytes()}
	if size, err = c.size(ctx, gw, asked); err == nil && size < v.Size {
		err = status.Errorf(codes.OutOfRange, "%s is less than the source has: ask for at least %s", plain.Size(size-c.header()), plain.Size(usable))
	}
	return head, size, err
}

// finishClone gives a clone or a restored backup all that its class asks for, except for the reservation of a LUKS
// header. It returns whether the volume is blank, and so may need that.
func (c creation) finishClone(ctx context.Context, gw *control.Client, v backend.VolumeInfo) (blank bool, err error) {
	head, size, err := c.checkSource(ctx, gw, v)
	if err == nil && v.Source == backend.FromBackup {
		err = c.awaitRestore(ctx, gw, v.Name)
	}
	blank = head.Kind == media.Zeros
	if err == nil && blank {
		err = c.checkZeros(ctx, v.Name)
	}
	if err == nil {
		err = c.flattenIfNeeded(ctx, gw, v)
	}
	if err == nil { // after the flatten, as CurveBS keeps a snapshot that a clone reads from
		err = c.removeInterim(ctx, gw)
	}
	if err == nil && size > v.Size {
		_, err = gw.ResizeVolume(ctx, v.Name, size)
	}
	if err == nil && c.limits != v.QoS {
		_, err = gw.SetQoS(ctx, v.Name, c.limits)
	}
	return blank, err
}

// flattenIfNeeded makes a copy of a clone that would otherwise block later calls: at the greatest depth its snapshots
// could not be restored, and a source that changes between its clones would run out of snapshots.
func (c creation) flattenIfNeeded(ctx context.Context, gw *control.Client, v backend.VolumeInfo) error {
	clone := &pb.GetVolumeRequest{Name: []byte(v.Name)}
	own, err := gw.Layers().GetCloneDepth(ctx, clone)
	var source *controlpb.CloneDepth
	if err == nil && v.SourceName == c.interim() {
		source, err = gw.Layers().GetCloneDepth(ctx, &pb.GetVolumeRequest{Name: []byte(c.source)})
		err = ignoreMissing(err)
	}
	if err != nil || own.Sources < backend.MaxSourceDepth && source.GetKeptSources() < mostKept {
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

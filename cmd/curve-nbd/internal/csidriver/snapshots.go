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
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/admin"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
)

func snapshotOf(s backend.VolumeInfo) *csi.Snapshot {
	volume, name, _ := backend.SplitSnapshot(s.Name)
	described := &csi.Snapshot{SnapshotId: s.Name, SourceVolumeId: volume, SizeBytes: s.Size, CreationTime: timestamppb.New(s.CreatedAt), ReadyToUse: true}
	if strings.HasPrefix(name, groupMark) {
		described.GroupSnapshotId = name
	}
	return described
}

// snapshotsNamed returns the snapshots of all volumes that have one name.
func snapshotsNamed(ctx context.Context, gw *control.Client, name string) ([]backend.VolumeInfo, error) {
	all, err := gw.Snapshots(ctx, "")
	return slices.DeleteFunc(all, func(s backend.VolumeInfo) bool { return !isOurs(s) || !strings.HasSuffix(s.Name, "@"+name) }), err
}

func haveNames(snapshots []backend.VolumeInfo, names []string) bool {
	return len(snapshots) == len(names) && !slices.ContainsFunc(snapshots, func(s backend.VolumeInfo) bool { return !slices.Contains(names, s.Name) })
}

// snapshot makes snapshots of one moment, all or none, unless they exist.
func (o Options) snapshot(ctx context.Context, name string, volumes []string) ([]backend.VolumeInfo, error) {
	return admin.Call(ctx, o.Gateway, func(ctx context.Context, gw *control.Client) ([]backend.VolumeInfo, error) {
		var names []string
		for _, v := range volumes {
			if _, err := find(ctx, gw, v, false); err != nil {
				return nil, err
			}
			names = append(names, v+"@"+name)
		}
		found, err := snapshotsNamed(ctx, gw, name)
		if err != nil || haveNames(found, names) {
			return found, err
		} else if len(found) > 0 {
			return nil, status.Errorf(codes.AlreadyExists, "the name is taken by a snapshot of other volumes, %s", found[0].Name)
		}
		made, err := gw.CreateSnapshots(ctx, names)
		if errors.Is(err, backend.ErrExists) {
			err = status.Error(codes.Aborted, "an earlier call still makes the snapshot")
		} else if errors.Is(err, backend.ErrBusy) {
			err = status.Errorf(codes.Aborted, "the snapshot is not ready yet: %s", plain.Name(err.Error()))
		}
		return made, err
	})
}

func (c *controller) CreateSnapshot(ctx context.Context, req *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	if err := cmp.Or(require(req, "name", "source_volume_id"), checkSnapshotClass(req.Parameters)); err != nil {
		return nil, err
	}
	made, err := c.snapshot(ctx, snapshotName(req), []string{req.SourceVolumeId})
	if err != nil {
		return nil, err
	}
	return &csi.CreateSnapshotResponse{Snapshot: snapshotOf(made[0])}, nil
}

func (c *controller) DeleteSnapshot(ctx context.Context, req *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	if err := require(req, "snapshot_id"); err != nil {
		return nil, err
	}
	return &csi.DeleteSnapshotResponse{}, ignoreMissing(c.Gateway.Ask(ctx, func(ctx context.Context, gw *control.Client) error {
		s, err := find(ctx, gw, req.SnapshotId, true)
		if err == nil && snapshotOf(s).GroupSnapshotId != "" {
			return status.Error(codes.InvalidArgument, "the snapshot belongs to a group: delete its VolumeGroupSnapshot")
		} else if err == nil {
			_, err = gw.RemoveSnapshot(ctx, s.Name)
		}
		return err
	}))
}

func (c *controller) GetSnapshot(ctx context.Context, req *csi.GetSnapshotRequest) (*csi.GetSnapshotResponse, error) {
	if err := require(req, "snapshot_id"); err != nil {
		return nil, err
	}
	return admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) (*csi.GetSnapshotResponse, error) {
		s, err := find(ctx, gw, req.SnapshotId, true)
		return &csi.GetSnapshotResponse{Snapshot: snapshotOf(s)}, err
	})
}

// ListSnapshots lists the driver's snapshots. Any other is found by its ID, so that it can be imported.
func (c *controller) ListSnapshots(ctx context.Context, req *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	of, _, _ := backend.SplitSnapshot(req.SnapshotId)
	of = cmp.Or(req.SourceVolumeId, of)
	all, err := admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) ([]backend.VolumeInfo, error) {
		return gw.Snapshots(ctx, of)
	})
	if ignoreMissing(err) != nil && !errors.Is(err, backend.ErrInvalid) {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(s backend.VolumeInfo) bool {
		if req.SnapshotId != "" {
			return s.Name != req.SnapshotId
		}
		return !isOurs(s) || of == "" && !strings.HasPrefix(s.Name, c.Directory+"/")
	})
	part, next, err := page(all, req.StartingToken, req.MaxEntries)
	reply := &csi.ListSnapshotsResponse{NextToken: next}
	for _, s := range part {
		reply.Entries = append(reply.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: snapshotOf(s)})
	}
	return reply, err
}

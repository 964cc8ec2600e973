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
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// snapshotOf describes a snapshot, also after an error. Its size is without the LUKS header, because Kubernetes would
// refuse to restore it into a claim of the size that its source has.
func snapshotOf(ctx context.Context, gw *control.Client, s backend.VolumeInfo) (*csi.Snapshot, error) {
	volume, _, _ := backend.SplitSnapshot(s.Name)
	head, _, err := headOf(ctx, gw, s)
	return &csi.Snapshot{
		SnapshotId: s.Name, SourceVolumeId: volume, GroupSnapshotId: groupIDOf(s), SizeBytes: s.Size - head.Header(),
		CreationTime: timestamppb.New(s.CreatedAt), ReadyToUse: true,
	}, err
}

// groupIDOf returns "" for a snapshot that belongs to no group.
func groupIDOf(s backend.VolumeInfo) string {
	if _, name, _ := backend.SplitSnapshot(s.Name); strings.HasPrefix(name, groupMark) {
		return name
	}
	return ""
}

// snapshotsNamed returns the snapshots of all volumes that have one name.
func snapshotsNamed(ctx context.Context, gw *control.Client, name string) ([]backend.VolumeInfo, error) {
	all, err := gw.Snapshots(ctx, "")
	return slices.DeleteFunc(all, func(s backend.VolumeInfo) bool {
		return !isOurs(s) && !isBackupBase(s) || !strings.HasSuffix(s.Name, "@"+name)
	}), err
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
	target, err := parseSnapshotClass(req.Parameters)
	if err = cmp.Or(require(req, "name", "source_volume_id"), err); err != nil {
		return nil, err
	}
	made, err := admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) (*csi.Snapshot, error) {
		if target != "" {
			return c.createBackup(ctx, gw, backupID{target, req.SourceVolumeId, backupMark + hashOf(req.Name)})
		}
		made, err := c.snapshot(ctx, snapshotName(req), []string{req.SourceVolumeId})
		if err != nil {
			return nil, err
		}
		return snapshotOf(ctx, gw, made[0])
	})
	return &csi.CreateSnapshotResponse{Snapshot: made}, err
}

func (c *controller) DeleteSnapshot(ctx context.Context, req *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	if err := require(req, "snapshot_id"); err != nil {
		return nil, err
	}
	return &csi.DeleteSnapshotResponse{}, ignoreMissing(c.Gateway.Ask(ctx, func(ctx context.Context, gw *control.Client) error {
		if b, is := parseBackupID(req.SnapshotId); is {
			return c.deleteBackup(ctx, gw, b)
		}
		s, err := find(ctx, gw, req.SnapshotId, true)
		if err == nil && groupIDOf(s) != "" {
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
	found, err := admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) (*csi.Snapshot, error) {
		if b, is := parseBackupID(req.SnapshotId); is {
			return b.get(ctx, gw)
		}
		s, err := find(ctx, gw, req.SnapshotId, true)
		if err != nil {
			return nil, err
		}
		return snapshotOf(ctx, gw, s)
	})
	return &csi.GetSnapshotResponse{Snapshot: found}, err
}

// ListSnapshots lists the driver's snapshots. Any other, and a backup, is found by its ID, so that it can be imported.
func (c *controller) ListSnapshots(ctx context.Context, req *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	if b, is := parseBackupID(req.SnapshotId); is {
		found, err := admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) (*csi.Snapshot, error) {
			if _, _, err := b.list(ctx, gw, codes.FailedPrecondition); err != nil { // an empty list would hide that the target is missing
				return nil, err
			}
			return b.get(ctx, gw)
		})
		if status.Code(err) == codes.NotFound {
			return &csi.ListSnapshotsResponse{}, nil
		}
		return &csi.ListSnapshotsResponse{Entries: []*csi.ListSnapshotsResponse_Entry{{Snapshot: found}}}, err
	}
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
	if err != nil {
		return nil, err
	}
	reply := &csi.ListSnapshotsResponse{NextToken: next}
	return reply, c.Gateway.Ask(ctx, func(ctx context.Context, gw *control.Client) error {
		for _, s := range part {
			described, err := snapshotOf(ctx, gw, s)
			if err != nil {
				return err
			}
			reply.Entries = append(reply.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: described})
		}
		return nil
	})
}

package csidriver

import (
	"context"
	"errors"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
)

func (c *controller) DeleteVolume(ctx context.Context, req *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	if err := require(req, "volume_id"); err != nil {
		return nil, err
	}
	// A purge that has begun should finish, even if the caller's deadline passes.
	return &csi.DeleteVolumeResponse{}, ignoreMissing(c.Gateway.Ask(context.WithoutCancel(ctx), func(ctx context.Context, gw *control.Client) error {
		return c.remove(ctx, gw, req.VolumeId)
	}))
}

// remove purges only what the driver alone has made. All other data goes to the recycle bin.
func (c *controller) remove(ctx context.Context, gw *control.Client, id string) error {
	provisioned := isProvisioned(c.Directory, id)
	_, err := find(ctx, gw, id, false)
	if provisioned && errors.Is(err, backend.ErrNotFound) { // an interrupted purge leaves the volume in the recycle bin
		if _, err = gw.RecoverVolume(ctx, id, ""); errors.Is(err, backend.ErrBusy) || errors.Is(err, backend.ErrDenied) || errors.Is(err, backend.ErrNotSupported) {
			return nil // the backend purges it
		}
	}
	if err != nil {
		return err
	}
	var snapshots []backend.VolumeInfo
	remote, err := admin.HasSnapshotServer(ctx, gw)
	if err == nil && !remote { // the snapshots of CurveBS do not need their volume
		snapshots, err = gw.Snapshots(ctx, id)
	}
	if err != nil && !errors.Is(err, backend.ErrNotSupported) {
		return err
	}
	if i := slices.IndexFunc(snapshots, isOurs); i >= 0 {
		return status.Errorf(codes.FailedPrecondition, "the volume holds the snapshot %s, and stays until its VolumeSnapshots are deleted", snapshots[i].Name)
	}
	if err := removeBackupBases(ctx, gw, snapshots); err != nil {
		return err
	}
	if provisioned && len(slices.DeleteFunc(snapshots, isBackupBase)) == 0 {
		_, err = admin.Discard(ctx, gw, id)
	} else {
		_, err = gw.RemoveVolume(ctx, id, false)
	}
	return err
}

// removeBackupBases removes the snapshots that backups have left, once those are complete. The backups stay.
func removeBackupBases(ctx context.Context, gw *control.Client, snapshots []backend.VolumeInfo) error {
	for _, s := range snapshots {
		if !isBackupBase(s) {
			continue
		}
		last, err := backupTask(ctx, gw, s.Name)
		if isRunning(last) {
			return status.Errorf(codes.FailedPrecondition, "the volume stays until the backup of %s is complete", s.Name)
		} else if err == nil {
			_, err = gw.RemoveSnapshot(ctx, s.Name)
		}
		if ignoreMissing(err) != nil {
			return err
		}
	}
	return nil
}

package csidriver

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// A backup is restored lazily, so that a claim which does not fit is refused before the data is copied. But the claim
// is bound only when all is copied, because the backup may be deleted after that.

// backup returns the source of the claim, if that is a backup.
func (c creation) backup() (_ backupID, is bool) {
	return parseBackupID(c.req.VolumeContentSource.GetSnapshot().GetSnapshotId())
}

func (b backupID) beginRestore(ctx context.Context, gw *control.Client, name, pool string) (backend.VolumeInfo, error) {
	if _, err := b.startRestore(ctx, gw, name, pool); err != nil {
		return backend.VolumeInfo{}, err
	}
	return gw.Volume(ctx, name)
}

// startRestore creates the volume, or goes on with one that reads from this backup.
func (b backupID) startRestore(ctx context.Context, gw *control.Client, name, pool string) (*controlpb.Task, error) {
	complete, err := b.find(ctx, gw)
	if err != nil {
		return nil, err
	}
	return gw.Backups().RestoreBackup(ctx, &controlpb.RestoreBackupRequest{Place: b.place(), Backup: complete.Name, Volume: name, Lazy: true, Pool: pool})
}

func restoreTask(ctx context.Context, gw *control.Client, name string) (*controlpb.Task, error) {
	return newestTask(ctx, gw, "lazy-restore", name)
}

// awaitRestore returns when the volume no longer needs its backup.
func (c creation) awaitRestore(ctx context.Context, gw *control.Client, name string) error {
	t, err := restoreTask(ctx, gw, name)
	if err == nil && (t == nil || task.State(t.State) == task.Done) { // that may be the task of an earlier attempt
		var v backend.VolumeInfo
		if v, err = gw.Volume(ctx, name); err != nil || v.Source == 0 {
			return err
		}
		b, _ := c.backup()
		t, err = b.startRestore(ctx, gw, name, c.pool)
	}
	if err != nil {
		return err
	}
	if t, err = admin.FollowTask(ctx, c.gateway, t); err != nil {
		return fmt.Errorf("%w: the backup is still being restored: %v", backend.ErrBusy, err)
	}
	return admin.TaskError(t)
}

func (c creation) cancelRestore(ctx context.Context, gw *control.Client, name string) error {
	if _, is := c.backup(); !is {
		return nil
	}
	t, err := restoreTask(ctx, gw, name)
	if err != nil {
		return err
	}
	return cancelTask(ctx, c.gateway, gw, t)
}

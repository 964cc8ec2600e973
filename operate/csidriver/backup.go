package csidriver

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// A VolumeSnapshot of a class with backupTarget is a backup. The driver makes a snapshot, has the gateway back it up,
// and reports it as ready when the backup place lists it. The snapshot then stays only as the base of the next backup.
// The ID names nothing but the target and what the backup place itself records, so any cluster with that target can
// restore it.

// backupID is TARGET://VOLUME@SNAPSHOT. No volume has such a name, on any backend.
type backupID struct{ target, volume, snapshot string }

var backupIDs = regexp.MustCompile(`^([\w-]+)://([^@]+)@([^@]+)$`)

func parseBackupID(id string) (_ backupID, is bool) {
	if m := backupIDs.FindStringSubmatch(id); m != nil {
		return backupID{m[1], m[2], m[3]}, true
	}
	return backupID{}, false
}

func (b backupID) String() string                { return b.target + "://" + b.local() }
func (b backupID) local() string                 { return b.volume + "@" + b.snapshot }
func (b backupID) place() *controlpb.BackupPlace { return &controlpb.BackupPlace{Name: b.target} }

// isBackupBase reports whether the driver has made a snapshot for a backup.
func isBackupBase(snapshot backend.VolumeInfo) bool { return backupBases.MatchString(snapshot.Name) }

var backupBases = regexp.MustCompile(`@` + backupMark + `[0-9a-f]{16}$`)

func decode[T any](document *controlpb.Document, err error) (decoded T, _ error) {
	if err != nil {
		return decoded, err
	}
	return decoded, json.Unmarshal(document.Json, &decoded)
}

// list returns the backups of the volume, and those of them that have this ID. An unknown target has the given code.
func (b backupID) list(ctx context.Context, gw *control.Client, unknown codes.Code) (all, own []api.Backup, err error) {
	targets, err := decode[[]api.BackupTarget](gw.Backups().ListBackupTargets(ctx, &controlpb.ListBackupTargetsRequest{}))
	if err != nil {
		return nil, nil, err
	} else if !slices.ContainsFunc(targets, func(t api.BackupTarget) bool { return t.Name == b.target }) {
		return nil, nil, status.Errorf(unknown, "the storage has no backup target %.70q: run `curve-nbd backup target add` in the controller's pod", b.target)
	}
	all, err = decode[[]api.Backup](gw.Backups().ListBackups(ctx, &controlpb.ListBackupsRequest{Place: b.place(), Volume: b.volume}))
	if errors.Is(err, backend.ErrNotFound) { // which would count as a backup that is deleted already
		err = status.Errorf(codes.Unavailable, "the backup target %s has lost its repository: %s", b.target, plain.Name(err.Error()))
	}
	return all, slices.DeleteFunc(slices.Clone(all), func(one api.Backup) bool { return one.Snapshot != b.snapshot }), err
}

// newestTask returns the newest task of a kind for a volume or a snapshot, or nil.
func newestTask(ctx context.Context, gw *control.Client, kind, volume string) (*controlpb.Task, error) {
	list, err := gw.Tasks().ListTasks(ctx, &controlpb.ListTasksRequest{})
	for _, t := range slices.Backward(list.GetTasks()) {
		if t.Kind == kind && t.Volume == volume {
			return t, nil
		}
	}
	return nil, err
}

func isRunning(t *controlpb.Task) bool { return t != nil && !task.State(t.State).Ended() }

// backupTask returns the newest task that backs a snapshot up, or nil.
func backupTask(ctx context.Context, gw *control.Client, snapshot string) (*controlpb.Task, error) {
	return newestTask(ctx, gw, "backup", snapshot)
}

// cancelTask ends a task, unless it is nil or has ended, and waits for that.
func cancelTask(ctx context.Context, g admin.Gateway, gw *control.Client, t *controlpb.Task) (err error) {
	if isRunning(t) {
		if t, err = gw.Tasks().CancelTask(ctx, &controlpb.TaskRequest{Id: t.Id}); err == nil {
			_, err = admin.FollowTask(ctx, g, t)
		}
	}
	return err
}

// createBackup takes the next step towards a backup. Kubernetes repeats the call until the result is ready to use.
func (c *controller) createBackup(ctx context.Context, gw *control.Client, b backupID) (*csi.Snapshot, error) {
	last, err := backupTask(ctx, gw, b.local()) // before the listing, or the task could end in between and be started again
	if err != nil {
		return nil, err
	}
	all, own, err := b.list(ctx, gw, codes.InvalidArgument)
	if err != nil {
		return nil, err
	} else if len(own) > 0 {
		if err := b.removeOlderBases(ctx, gw, all); err != nil {
			c.Log.Warn("the snapshot of an earlier backup stays until the next backup", "volume", b.volume, "error", err)
		}
		return b.describe(ctx, gw, own[0])
	}
	made, err := c.snapshot(ctx, b.snapshot, []string{b.volume})
	if err != nil {
		return nil, err
	}
	if !isRunning(last) {
		_, err := gw.Backups().CreateBackup(ctx, &controlpb.CreateBackupRequest{Place: b.place(), VolumeOrSnapshot: b.local()})
		if errors.Is(err, backend.ErrBusy) { // another backup of the volume comes first
			err = nil
		} else if err == nil && last != nil {
			err = admin.TaskError(last)
		}
		if err != nil { // after a final error, Kubernetes would forget the snapshot
			return nil, status.Errorf(codes.Unavailable, "the backup has failed, and is tried again: %s", plain.Name(err.Error()))
		}
	}
	pending, err := snapshotOf(ctx, gw, made[0])
	pending.SnapshotId, pending.ReadyToUse = b.String(), false
	return pending, err
}

// removeOlderBases removes the snapshots of earlier backups that are complete.
func (b backupID) removeOlderBases(ctx context.Context, gw *control.Client, complete []api.Backup) error {
	all, err := gw.Snapshots(ctx, b.volume)
	err = ignoreMissing(err)
	for _, s := range all[:max(slices.IndexFunc(all, func(s backend.VolumeInfo) bool { return s.Name == b.local() }), 0)] {
		if isBackupBase(s) && slices.ContainsFunc(complete, func(one api.Backup) bool { return s.Name == b.volume+"@"+one.Snapshot }) {
			_, failed := gw.RemoveSnapshot(ctx, s.Name)
			err = errors.Join(err, ignoreMissing(failed))
		}
	}
	return err
}

// describe describes a complete backup. It reports a size only while the snapshot still exists: the backup place does
// not record whether the size includes a LUKS header, and Kubernetes would refuse a claim that is smaller than the
// size.
func (b backupID) describe(ctx context.Context, gw *control.Client, complete api.Backup) (*csi.Snapshot, error) {
	taken, _ := time.Parse(time.RFC3339, complete.TakenAt) // the gateway writes that format
	described := &csi.Snapshot{SourceVolumeId: b.volume, CreationTime: timestamppb.New(taken), ReadyToUse: true}
	local, err := find(ctx, gw, b.local(), true)
	if err == nil {
		described, err = snapshotOf(ctx, gw, local)
	}
	described.SnapshotId = b.String()
	return described, ignoreMissing(err)
}

// find returns a complete backup.
func (b backupID) find(ctx context.Context, gw *control.Client) (api.Backup, error) {
	_, own, err := b.list(ctx, gw, codes.NotFound)
	if err != nil {
		return api.Backup{}, err
	} else if len(own) == 0 {
		return api.Backup{}, status.Errorf(codes.NotFound, "there is no complete backup %.200q: `curve-nbd backup list %s` shows the volumes and snapshots there", b, b.target)
	}
	return own[len(own)-1], nil
}

func (b backupID) get(ctx context.Context, gw *control.Client) (*csi.Snapshot, error) {
	complete, err := b.find(ctx, gw)
	if err != nil {
		return nil, err
	}
	return b.describe(ctx, gw, complete)
}

// deleteBackup removes the backup and the driver's snapshot of it, and has the gateway free the space in the backup
// place.
func (c *controller) deleteBackup(ctx context.Context, gw *control.Client, b backupID) error {
	last, err := backupTask(ctx, gw, b.local())
	if err == nil {
		err = cancelTask(ctx, c.Gateway, gw, last)
	}
	if err != nil {
		return err
	}
	_, own, err := b.list(ctx, gw, codes.FailedPrecondition)
	for i := 0; i < len(own) && err == nil; i++ {
		_, err = gw.Backups().RemoveBackup(ctx, &controlpb.RemoveBackupRequest{Place: b.place(), Backup: own[i].Name})
		err = ignoreMissing(err)
	}
	if err == nil {
		_, err = gw.Backups().PruneBackups(ctx, &controlpb.PruneBackupsRequest{Place: b.place()})
	}
	if err == nil && isBackupBase(backend.VolumeInfo{Name: b.local()}) {
		_, err = gw.RemoveSnapshot(ctx, b.local())
	}
	return ignoreMissing(err)
}

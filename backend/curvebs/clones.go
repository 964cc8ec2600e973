package curvebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvesnap"
	"github.com/opencurve/curve-nbd/backend/records"
)

// CheckClone implements backend.SnapshotServer. The server acts as root, so this is also the only check that the
// user owns the directories of the name.
func (s *snapshotServer) CheckClone(ctx context.Context, name string) error {
	switch _, _, err := s.meta.lookUpName(ctx, name); {
	case err == nil, errors.Is(err, errDirectory):
		return fmt.Errorf("%w: %q: choose another name", backend.ErrExists, name)
	case statusOf(err) != curvepb.NotFound:
		return err
	}
	return curvesnap.CheckValue(name)
}

// Clone implements backend.SnapshotServer.
func (s *snapshotServer) Clone(ctx context.Context, snapshot, name string) error {
	path, err := pathOf(name)
	if err != nil {
		return err
	}
	source, err := s.find(ctx, snapshot, curvesnap.SnapshotDone)
	if err != nil {
		return err
	}
	return s.meta.withDirectories(ctx, path, func() error { return s.install(ctx, curvesnap.Clone, source, path, 0) })
}

// install has the server create a lazy clone of a snapshot at a path, and waits until it is there. replaced is the
// volume that the clone replaces, or 0.
func (s *snapshotServer) install(ctx context.Context, action curvesnap.Action, source curvesnap.Snapshot, path string, replaced backend.VolumeID) error {
	for task := ""; ; {
		f, described, err := s.meta.lookUp(ctx, path)
		switch {
		case err == nil && f.id != replaced:
			made, err := s.taskOf(ctx, path, createdAt(described))
			if err == nil && made.Src != source.UUID || errors.Is(err, backend.ErrNotFound) {
				return fmt.Errorf("%w: another volume has got the name %q meanwhile", backend.ErrExists, path[1:])
			}
			return err
		case err != nil && (replaced != 0 || statusOf(err) != curvepb.NotFound):
			return err
		case task == "":
			var answer curvesnap.Answer
			answer, err = s.call(ctx, action, curvesnap.Query{"Source": source.UUID, "Destination": path, "Lazy": "true", "Poolset": s.meta.opts.Poolset})
			task = answer.UUID
			if err == nil && task == "" {
				err = curvesnap.Internal
			}
		default: // a repeated call is answered at once, while the first one still runs
			err = cmp.Or(s.checkTask(ctx, task), sleep(ctx, taskPoll))
		}
		if err != nil {
			s.cleanFailed(ctx, source, path)
			return err
		}
	}
}

// checkTask returns an error if a clone task has failed, or is gone.
func (s *snapshotServer) checkTask(ctx context.Context, uuid string) error {
	answer, err := s.call(ctx, curvesnap.ListClones, curvesnap.Query{"UUID": uuid})
	if err == nil && (len(answer.TaskInfos) == 0 || answer.TaskInfos[0].TaskStatus == curvesnap.CloneFailed) {
		return curvesnap.Internal
	}
	return err
}

// cleanFailed has the server remove the unfinished volumes of its failed attempts to clone a snapshot to a path.
func (s *snapshotServer) cleanFailed(ctx context.Context, source curvesnap.Snapshot, path string) {
	answer, _ := s.call(ctx, curvesnap.ListClones, curvesnap.Query{"Source": source.UUID, "Destination": path})
	for _, task := range answer.TaskInfos {
		if task.TaskStatus != curvesnap.CloneFailed {
			continue
		}
		if _, err := s.call(ctx, curvesnap.CleanClone, curvesnap.Query{"UUID": task.UUID}); err != nil {
			s.meta.log.Warn("a failed clone is left at Curve's snapshot server: its call CleanCloneTask removes it", "uuid", task.UUID, "error", err)
		}
	}
}

// taskOf returns the clone task that created the volume at a path, or ErrNotFound. It goes by the creation time,
// because earlier volumes at that path may have tasks too.
func (s *snapshotServer) taskOf(ctx context.Context, path string, created time.Time) (curvesnap.CloneTask, error) {
	answer, err := s.call(ctx, curvesnap.ListClones, curvesnap.Query{"Destination": path})
	for _, task := range answer.TaskInfos {
		if task.Time == created.UnixMicro() {
			return task, nil
		}
	}
	return curvesnap.CloneTask{}, cmp.Or(err, fmt.Errorf("%w: Curve's snapshot server knows no clone %q of the user %q: "+
		"use the user and the name that it was made with, or `volume copy`", backend.ErrNotFound, path[1:], s.meta.opts.User))
}

// CheckReplace implements backend.SnapshotServer.
func (s *snapshotServer) CheckReplace(ctx context.Context, snapshot string) (backend.VolumeInfo, error) {
	source, err := s.find(ctx, snapshot, curvesnap.SnapshotDone)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	f, described, err := s.meta.lookUp(ctx, source.File)
	switch {
	case errors.Is(err, backend.ErrNotFound):
		return backend.VolumeInfo{}, fmt.Errorf("%w: `volume clone` makes a new volume from the snapshot", err)
	case err != nil:
		return backend.VolumeInfo{}, err
	case described.GetOwner() != source.User:
		return backend.VolumeInfo{}, fmt.Errorf("%w: CurveBS would give the volume of %q to %q, who has made the snapshot: "+
			"clone the snapshot and copy its data back, or roll back to a snapshot of the owner", backend.ErrDenied, described.GetOwner(), source.User)
	}
	listed, err := s.meta.completeClientsOf(ctx, f)
	if len(listed) > 0 {
		err = fmt.Errorf("%w: %s has volume %q open, or had it open within the last 50 seconds: close it there", backend.ErrBusy, s.meta.ownerOf(f, listed), f.name())
	}
	return s.meta.info(source.File, described), cmp.Or(err, checkLineage(described, source))
}

// Replace implements backend.SnapshotServer. The rollback is lazy, which keeps the time short in which a client could
// open the old volume. It fails if the volume was opened since CheckReplace returned old.
func (s *snapshotServer) Replace(ctx context.Context, snapshot string, old backend.VolumeInfo) error {
	source, err := s.find(ctx, snapshot, curvesnap.SnapshotDone)
	if err != nil {
		return err
	}
	now, err := s.meta.Volume(ctx, old.Name)
	if err != nil {
		return err
	}
	if now.ID == old.ID && (now.Owner != "" || now.Epoch != old.Epoch) {
		return fmt.Errorf("%w: volume %q was opened meanwhile, so it was not rolled back: close it, and try again", backend.ErrBusy, old.Name)
	}
	if err := s.install(ctx, curvesnap.Recover, source, source.File, old.ID); err != nil {
		return err
	}
	now, err = s.meta.Volume(ctx, old.Name)
	if err == nil {
		err = records.NoteSuccessor(ctx, s.meta, old.ID, now.ID)
	}
	if err == nil && now.Size < old.Size {
		now, err = s.meta.ResizeVolume(ctx, old.Name, old.Size)
	}
	if err == nil && now.QoS != old.QoS {
		_, err = s.meta.SetQoS(ctx, old.Name, old.QoS)
	}
	return err
}

// Flatten implements backend.SnapshotServer.
func (s *snapshotServer) Flatten(ctx context.Context, name string, progress func(done, total int64)) error {
	f, described, err := s.meta.lookUpName(ctx, name)
	if err != nil || described.GetState() != curvepb.StateLazyClone {
		return err
	}
	for size := int64(described.GetLength()); ; {
		if _, err := s.meta.lookUpAgain(ctx, f); err != nil {
			return err
		}
		task, err := s.taskOf(ctx, *f.path.Load(), createdAt(described))
		switch {
		case err != nil, task.TaskStatus == curvesnap.CloneDone:
			return err
		case task.TaskStatus == curvesnap.CloneFailed:
			return fmt.Errorf("%w: Curve's snapshot server has failed to flatten %q, and will not try again: keep its source, "+
				"and save the data with `volume copy`; see the server's log for %.40q", backend.ErrIO, name, task.UUID)
		case task.TaskStatus == curvesnap.CloneRetrying:
			return fmt.Errorf("the source of %q is %w, and Curve's snapshot server tries again: check that the chunkservers reach S3", name, backend.ErrUnreachable)
		case task.TaskStatus == curvesnap.CloneLazy:
			_, err = s.call(ctx, curvesnap.Flatten, curvesnap.Query{"UUID": task.UUID})
		}
		progress(percentOf(size, task.Progress), size)
		if err = cmp.Or(err, sleep(ctx, taskPoll)); err != nil {
			return err
		}
	}
}

// unknownSnapshot stands for the source of a lazy clone while no snapshot server has named it.
const unknownSnapshot = "(a snapshot)"

// nameSource asks the snapshot server which snapshot a lazy clone reads from, unless that is known. Looking at a
// volume must work without that server, so it waits only briefly.
func (m *meta) nameSource(ctx context.Context, f *file, info *backend.VolumeInfo) {
	if info.SourceName != unknownSnapshot || m.snapshots == nil {
		return
	}
	if f.sourceName.Load() == nil {
		ctx, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()
		task, _ := m.snapshots.taskOf(ctx, *f.path.Load(), info.CreatedAt)
		all, _ := m.snapshots.snapshotsOf(ctx, "")
		i := slices.IndexFunc(all, func(s curvesnap.Snapshot) bool { return s.UUID == task.Src })
		if i < 0 {
			return
		}
		f.sourceName.Store(new(snapshotName(all[i])))
	}
	info.SourceName = *f.sourceName.Load()
}

package curvebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvesnap"
)

// splitLabel returns the path of a snapshot's volume, and its label. A volume's name may have an '@' too.
func splitLabel(name string) (path, label string, err error) {
	volume, label, found := strings.CutLast(name, "@")
	if !found || !isLabel(label) {
		return "", "", fmt.Errorf("%w: %.200q: write VOLUME@SNAPSHOT, with up to 128 letters, digits, '.', '_' and '-' in SNAPSHOT", backend.ErrInvalid, name)
	}
	path, err = pathOf(volume)
	return path, label, err
}

// splitSnapshot is splitLabel for a name that goes to the snapshot server.
func splitSnapshot(name string) (path, label string, err error) {
	path, label, err = splitLabel(name)
	return path, label, cmp.Or(err, curvesnap.CheckValue(name))
}

var isLabel = regexp.MustCompile(`^[\w.-]{1,128}$`).MatchString

// snapshotsOf returns the user's snapshots of a path, or of all paths for "", oldest first. Curve's tools allow any
// name, even the same one twice. A snapshot whose name is not a valid label, or is used by several finished snapshots,
// gets its UUID as its name.
func (s *snapshotServer) snapshotsOf(ctx context.Context, path string) ([]curvesnap.Snapshot, error) {
	answer, err := s.call(ctx, curvesnap.ListSnapshots, curvesnap.Query{"File": path})
	all, uses := answer.Snapshots, make(map[string]int)
	for _, one := range all {
		if one.Status == curvesnap.SnapshotDone {
			uses[snapshotName(one)]++
		}
	}
	for i, one := range all {
		if !isLabel(one.Name) || uses[snapshotName(one)] > 1 {
			all[i].Name = one.UUID
		}
	}
	slices.SortStableFunc(all, func(a, b curvesnap.Snapshot) int { return cmp.Compare(a.Time, b.Time) })
	return all, err
}

// snapshotsOfAllUsers returns the snapshots of a path that any user has made. Their data share one namespace in S3.
func (s *snapshotServer) snapshotsOfAllUsers(ctx context.Context, path string) ([]curvesnap.Snapshot, error) {
	if curvesnap.CheckValue(path) != nil { // no call can have named it
		return nil, nil
	}
	answer, err := s.call(ctx, curvesnap.ListSnapshots, curvesnap.Query{"File": path, "User": ""})
	return answer.Snapshots, err
}

func snapshotName(s curvesnap.Snapshot) string { return strings.TrimPrefix(s.File, "/") + "@" + s.Name }

// find returns the snapshot with a name or UUID, or ErrNotFound. It considers only the given states, and prefers the
// earlier ones.
func (s *snapshotServer) find(ctx context.Context, name string, states ...curvesnap.SnapshotStatus) (curvesnap.Snapshot, error) {
	path, label, err := splitSnapshot(name)
	if err != nil {
		return curvesnap.Snapshot{}, err
	}
	all, err := s.snapshotsOf(ctx, path)
	for _, state := range states {
		for _, one := range all {
			if one.Status == state && (one.Name == label || one.UUID == label) {
				return one, nil
			}
		}
	}
	return curvesnap.Snapshot{}, cmp.Or(err, fmt.Errorf("%w: the user %q has no snapshot %q: see `volume snapshot list`", backend.ErrNotFound, s.meta.opts.User, name))
}

// snapshotInfo describes a snapshot. Its id is a hash of its UUID, above all ids of volumes and exact in JSON.
func snapshotInfo(s curvesnap.Snapshot) backend.VolumeInfo {
	const idBit = 1 << 52
	h := fnv.New64a()
	h.Write([]byte(s.UUID))
	return backend.VolumeInfo{ID: backend.VolumeID(idBit | h.Sum64()%idBit), Name: snapshotName(s), Size: s.FileLength,
		Geometry: backend.Geometry{BlockSize: defaultBlockSize}.WithDefaults(), State: backend.VolumeSnapshot, CreatedAt: time.UnixMicro(s.Time)}
}

// Snapshot implements backend.SnapshotServer.
func (s *snapshotServer) Snapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	found, err := s.find(ctx, name, curvesnap.SnapshotDone)
	return snapshotInfo(found), err
}

// Snapshots implements backend.SnapshotServer.
func (s *snapshotServer) Snapshots(ctx context.Context, volume string) (found []backend.VolumeInfo, err error) {
	var path string
	if volume != "" {
		if path, err = pathOf(volume); err != nil {
			return nil, err
		}
	}
	all, err := s.snapshotsOf(ctx, path)
	if err == nil && len(all) == 0 && path != "" {
		_, _, err = s.meta.lookUp(ctx, path)
	}
	if err != nil {
		return nil, err
	}
	answer, err := s.call(ctx, curvesnap.ListClones, nil)
	clones := make(map[string]int)
	for _, task := range answer.TaskInfos {
		if task.TaskStatus != curvesnap.CloneDone && task.TaskStatus != curvesnap.CloneFailed {
			clones[task.Src]++
		}
	}
	for _, one := range all {
		if one.Status == curvesnap.SnapshotDone {
			info := snapshotInfo(one)
			info.Clones = clones[one.UUID]
			found = append(found, info)
		}
	}
	return found, err
}

// checkLineage refuses a volume that has the name of an earlier one with snapshots. In S3, the server names data by
// path and sequence number only, so it would take the data of the earlier volume for that of this one.
func checkLineage(volume *curvepb.File, snapshots ...curvesnap.Snapshot) error {
	for _, one := range snapshots {
		if one.SeqNum >= volume.GetSn() && one.Status != curvesnap.SnapshotPending {
			return fmt.Errorf("%w: %q of the user %q is a snapshot of an earlier volume with that name, and CurveBS would mix their data: "+
				"clone it if you need it, and remove it; or rename the volume", backend.ErrExists, snapshotName(one), one.User)
		}
	}
	return nil
}

// checkRename refuses a rename that would confuse the snapshot server, which knows volumes only by their paths.
func (m *meta) checkRename(ctx context.Context, f *file, to string) error {
	described, err := m.lookUpAgain(ctx, f)
	err = cmp.Or(err, m.checkUnpinned(ctx, f))
	switch {
	case err != nil:
		return err
	case described.GetState() == curvepb.StateLazyClone:
		return fmt.Errorf("%w: it is a lazy clone, and CurveBS would forget that it needs its source: flatten it first", backend.ErrBusy)
	case described.GetSn() <= 1+m.notesOf(f.id).Pins: // the server has never made a snapshot of it
		return nil
	case m.snapshots == nil:
		return fmt.Errorf("%w: it has had snapshots that this gateway has not made, and those of Curve's snapshot server stay with the old name: "+
			"use a gateway with --curve-snapshot-server or, if the cluster has no such server, Curve's `curve rename`", backend.ErrBusy)
	}
	for _, path := range []string{*f.path.Load(), to} {
		all, err := m.snapshots.snapshotsOfAllUsers(ctx, path)
		if err != nil {
			return err
		}
		for _, one := range all {
			if one.Status == curvesnap.SnapshotDone {
				return fmt.Errorf("%w: in CurveBS a snapshot stays with its name: remove %q of the user %q first, or clone the volume",
					backend.ErrBusy, snapshotName(one), one.User)
			}
		}
	}
	return nil
}

// CheckSnapshot implements backend.SnapshotServer.
func (s *snapshotServer) CheckSnapshot(ctx context.Context, name string) error {
	path, label, err := splitSnapshot(name)
	if err != nil {
		return err
	}
	all, err := s.snapshotsOfAllUsers(ctx, path) // before the volume, whose number is then above those of its snapshots
	if err != nil {
		return err
	}
	switch _, volume, err := s.meta.lookUp(ctx, path); {
	case err != nil:
		return err
	case volume.GetState() == curvepb.StateLazyClone, volume.GetState() == curvepb.StateHasClones:
		return fmt.Errorf("volume %q: %w", path[1:], curvesnap.WrongState)
	case slices.ContainsFunc(all, func(one curvesnap.Snapshot) bool { return one.Name == label && one.Status == curvesnap.SnapshotDone }):
		return fmt.Errorf("%w: snapshot %q: choose another name", backend.ErrExists, name)
	default:
		return cmp.Or(checkWritable(volume), checkLineage(volume, all...))
	}
}

// MakeSnapshot implements backend.SnapshotServer. The moment of a volume that is being written is when its owner
// learns the new sequence number: all its writes before have the old number, and all later ones the new one.
func (s *snapshotServer) MakeSnapshot(ctx context.Context, name string, progress func(done, total int64)) error {
	made, err := s.findOrBegin(ctx, name)
	for errors.Is(err, errOtherUnfinished) {
		progress(0, 0)
		if err = sleep(ctx, taskPoll); err == nil {
			made, err = s.findOrBegin(ctx, name)
		}
	}
	for err == nil && made.Status == curvesnap.SnapshotPending {
		progress(percentOf(made.FileLength, made.Progress), made.FileLength)
		if err = sleep(ctx, taskPoll); err == nil {
			made, err = s.find(ctx, made.File+"@"+made.UUID, curvesnap.SnapshotDone, curvesnap.SnapshotPending, curvesnap.SnapshotFailed)
		}
	}
	if err == nil && made.Status == curvesnap.SnapshotFailed {
		err = fmt.Errorf("%w: Curve's snapshot server has failed to make %q: check that it can write to S3 and that the MDS has led for a minute, "+
			"and see its log for %.40q", backend.ErrIO, name, made.UUID)
	}
	return err
}

var errOtherUnfinished = errors.New("the server is still making or deleting another snapshot of the volume")

// findOrBegin returns the snapshot with a name, and has the server begin it if there is none. It returns
// errOtherUnfinished while the server has other work on the volume.
//
// The server would queue a snapshot behind its other work on the volume, but a restart shuffles that queue. A snapshot
// that then overtakes an unfinished one takes over its moment and its data in S3. It lacks the writes since that
// moment, and loses all data when the other one is cancelled. So no snapshot is begun until the queue is empty.
func (s *snapshotServer) findOrBegin(ctx context.Context, name string) (curvesnap.Snapshot, error) {
	if found, err := s.find(ctx, name, curvesnap.SnapshotDone, curvesnap.SnapshotPending); !errors.Is(err, backend.ErrNotFound) {
		return found, err
	}
	path, label, _ := splitSnapshot(name) // find has checked the name
	f, _, err := s.meta.lookUp(ctx, path)
	if err != nil {
		return curvesnap.Snapshot{}, err
	}
	// Until the server lists the snapshot, the reservation excludes pins and the other gateways that share the records.
	reserved, err := s.meta.reservePin(ctx, f, forServer)
	if errors.Is(err, errOccupied) {
		return curvesnap.Snapshot{}, errOtherUnfinished
	} else if err != nil {
		return curvesnap.Snapshot{}, err
	}
	defer func() { _ = s.meta.dropPin(ctx, f, reserved) }() // maintainPins tries again
	all, err := s.snapshotsOfAllUsers(ctx, path)
	if slices.ContainsFunc(all, curvesnap.Snapshot.IsUnfinished) {
		return curvesnap.Snapshot{}, errOtherUnfinished
	}
	if err = cmp.Or(err, s.CheckSnapshot(ctx, name)); err != nil {
		return curvesnap.Snapshot{}, err
	}
	answer, err := s.call(ctx, curvesnap.CreateSnapshot, curvesnap.Query{"File": path, "Name": label})
	return curvesnap.Snapshot{UUID: answer.UUID, File: path, Status: curvesnap.SnapshotPending}, err
}

// RemoveSnapshot implements backend.SnapshotServer. The server cancels an unfinished snapshot, and deletes the data
// in the background.
func (s *snapshotServer) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	found, err := s.find(ctx, name, curvesnap.SnapshotDone, curvesnap.SnapshotPending, curvesnap.SnapshotFailed)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	_, err = s.call(ctx, curvesnap.DeleteSnapshot, curvesnap.Query{"File": found.File, "UUID": found.UUID})
	return snapshotInfo(found), err
}

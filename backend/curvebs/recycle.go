package curvebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

var errBinIsRoots = fmt.Errorf("%w: in CurveBS only root may list the recycle bin and purge volumes", backend.ErrDenied)

// RemoveVolume implements backend.Namespace.
func (m *meta) RemoveVolume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	f, described, err := m.lookUpName(ctx, name)
	if err == nil {
		err = m.checkUnpinned(ctx, f)
	}
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	request := &curvepb.DeleteRequest{Path: f.path.Load(), Id: described.Id}
	repeated, err := m.mds.change(ctx, curvepb.DeleteFile, request, new(curvepb.StatusResponse))
	if err != nil && (!repeated || statusOf(err) != curvepb.NotFound) {
		return backend.VolumeInfo{}, fmt.Errorf("remove volume %q: %w", f.name(), err)
	}
	m.files.forget(f.id)
	m.forgetSnapshots(ctx, f)
	info := m.info(request.GetPath(), described)
	info.State, info.RecycledAt = backend.VolumeRecycled, time.Now()
	return info, nil
}

// bin lists the recycle bin, without the volumes that are being purged.
func (m *meta) bin(ctx context.Context) ([]*curvepb.File, error) {
	if m.opts.User != Root && m.release.Has(curvepb.Recovery) {
		return nil, fmt.Errorf("%w; an owner can recover a volume by its name", errBinIsRoots)
	} else if m.opts.User != Root {
		return nil, errBinIsRoots
	}
	var answer curvepb.ListResponse
	if err := m.mds.call(ctx, curvepb.ListDir, &curvepb.FileRequest{Path: new(curvepb.RecycleBin)}, &answer); err != nil {
		return nil, fmt.Errorf("list the recycle bin: %w", err)
	}
	return slices.DeleteFunc(answer.Files, func(f *curvepb.File) bool { return f.GetState() == curvepb.StatePurging }), nil
}

func (m *meta) inBin(ctx context.Context, id backend.VolumeID) (*curvepb.File, error) {
	bin, err := m.bin(ctx)
	if i := slices.IndexFunc(bin, func(f *curvepb.File) bool { return f.GetId() == uint64(id) }); i >= 0 {
		return bin[i], nil
	}
	return nil, cmp.Or(err, fmt.Errorf("%w: %v is not in the recycle bin", backend.ErrNotFound, id))
}

// Recycled implements backend.Namespace. ErrDenied for a user other than root.
func (m *meta) Recycled(ctx context.Context) (all []backend.VolumeInfo, err error) {
	bin, err := m.bin(ctx)
	for _, f := range bin {
		info := m.info(strings.ToValidUTF8(cmp.Or(f.GetPathBeforeDeletion(), f.GetName()), "\uFFFD"), f)
		info.State, info.RecycledAt = backend.VolumeRecycled, removedAt(f)
		all = append(all, info)
	}
	slices.SortFunc(all, func(a, b backend.VolumeInfo) int {
		return cmp.Or(a.RecycledAt.Compare(b.RecycledAt), cmp.Compare(a.ID, b.ID))
	})
	return all, err
}

// removedAt takes the time from the name in the bin, NAME-ID-SECONDS. A volume that a rename has replaced
// has none, and neither has any volume of release 1.2.6.
func removedAt(f *curvepb.File) time.Time {
	marker := fmt.Sprintf("-%d-", f.GetId())
	_, suffix, found := strings.CutLast(f.GetName(), marker)
	seconds, err := strconv.ParseInt(suffix, 10, 64)
	if !found || err != nil {
		return time.Time{}
	}
	return time.Unix(seconds, 0)
}

// RecoverVolume implements backend.Namespace.
func (m *meta) RecoverVolume(ctx context.Context, id backend.VolumeID, newName string) (backend.VolumeInfo, error) {
	f, err := m.inBin(ctx, id)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	name := cmp.Or(newName, f.GetPathBeforeDeletion())
	if m.release.Has(curvepb.Recovery) {
		return m.recover(ctx, name, f.Id)
	}
	info, err := m.moveOutOfBin(ctx, f, name)
	if err != nil {
		return info, fmt.Errorf("recover volume %q: %w", strings.TrimPrefix(name, "/"), err)
	}
	return info, nil
}

// moveOutOfBin recovers a volume by a rename, on a release without a call for that. A rename does not look at the state
// of the volume.
func (m *meta) moveOutOfBin(ctx context.Context, f *curvepb.File, name string) (none backend.VolumeInfo, _ error) {
	to, err := pathOf(name)
	if err != nil {
		return none, err
	}
	if state := f.GetState(); state == curvepb.StateLazyClone || state == curvepb.StateCloning {
		return none, fmt.Errorf("%w, as its source may be gone: clone the snapshot again", m.mds.statusError(curvepb.LazyInBin))
	}
	rename := func(from, to string) error {
		request := &curvepb.RenameRequest{Path: &from, NewPath: &to, Id: f.Id, ReplacedId: new(uint64(noSuchID))}
		return m.mds.call(ctx, curvepb.RenameFile, request, new(curvepb.StatusResponse))
	}
	inBin := curvepb.RecycleBin + "/" + f.GetName()
	err = m.inDirectory(ctx, to, func() error { return rename(inBin, to) })
	// The volume may have its name in spite of an error, if the call was repeated.
	switch _, now, lookUpErr := m.lookUp(ctx, to); {
	case now.GetId() != f.GetId():
		return none, cmp.Or(err, lookUpErr, fmt.Errorf("%w: it was moved again at once", backend.ErrNotFound))
	case now.GetState() == curvepb.StatePurging: // since the bin was listed
		return none, errors.Join(m.mds.statusError(curvepb.BeingPurged), rename(to, inBin))
	}
	return m.Volume(ctx, to)
}

// RecoverNamed implements backend.Recoverer. The old name must be free, also with a new one.
func (m *meta) RecoverNamed(ctx context.Context, name, newName string) (backend.VolumeInfo, error) {
	if _, err := pathOf(cmp.Or(newName, name)); err != nil {
		return backend.VolumeInfo{}, err
	}
	info, err := m.recover(ctx, name, nil)
	switch {
	case statusOf(err) == curvepb.Exists:
		return info, fmt.Errorf("%w: rename the volume that has it first; only root can recover a volume whose name is taken", err)
	case statusOf(err) == curvepb.NotFound:
		return info, fmt.Errorf("%w: give the name that it had; only root can recover a volume by its id", err)
	case err != nil || newName == "":
		return info, err
	}
	if info, err = m.RenameVolume(ctx, info.ID, newName); err != nil {
		return info, fmt.Errorf("the volume is recovered as %q: %w", name, err)
	}
	return info, nil
}

// recover brings the removed volume with an id back under a name. If id is nil, it recovers the newest volume that had
// the name.
func (m *meta) recover(ctx context.Context, name string, id *uint64) (backend.VolumeInfo, error) {
	at, err := pathOf(name)
	if err = cmp.Or(err, m.require(curvepb.Recovery)); err != nil {
		return backend.VolumeInfo{}, err
	}
	call := func() error {
		return m.mds.call(ctx, curvepb.RecoverFile, &curvepb.DeleteRequest{Path: &at, Id: id}, new(curvepb.StatusResponse))
	}
	if id == nil {
		err = call() // "not found" may mean a wrong name, which must not leave directories behind
	} else {
		err = m.inDirectory(ctx, at, call)
	}
	if err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("recover volume %q: %w", at[1:], err)
	}
	return m.Volume(ctx, at)
}

// PurgeVolume implements backend.Namespace. It returns no segments, as the MDS deletes the chunks.
func (m *meta) PurgeVolume(ctx context.Context, id backend.VolumeID) ([]backend.Segment, error) {
	f, err := m.inBin(ctx, id)
	if err != nil {
		return nil, err
	}
	request := &curvepb.DeleteRequest{Path: new(curvepb.RecycleBin + "/" + f.GetName()), Id: f.Id, Purge: new(true)}
	if err := m.mds.call(ctx, curvepb.DeleteFile, request, new(curvepb.StatusResponse)); err != nil {
		return nil, fmt.Errorf("purge volume %q: %w", f.GetPathBeforeDeletion(), err)
	}
	return nil, nil
}

// PurgeDone implements backend.Namespace.
func (m *meta) PurgeDone(ctx context.Context, id backend.VolumeID) error {
	m.tryEditNotes(ctx, &file{id: id}, func(n *notes) { *n = notes{} })
	return nil
}

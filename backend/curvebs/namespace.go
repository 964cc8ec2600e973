package curvebs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// callsAtOnce bounds the calls that one method has in flight.
const callsAtOnce = 32

// noSuchID is an id that no volume has. A rename that names no volume to replace would replace any.
const noSuchID = 1 << 63

// meta is the backend.Meta of a cluster.
type meta struct {
	*Cluster
	backend.RecordStore
	snapshots *snapshotServer // nil if none is known
}

var _ backend.Recoverer = (*meta)(nil)

// ClusterID implements backend.Meta.
func (m *meta) ClusterID(ctx context.Context) (string, error) {
	var answer curvepb.ClusterResponse
	if err := m.mds.call(ctx, curvepb.GetCluster, new(curvepb.ClusterRequest), &answer); err != nil {
		return "", err
	}
	if !backend.ValidClusterID(answer.GetId()) {
		return "", fmt.Errorf("%w: the MDS of CurveBS names its cluster %.80q", backend.ErrIO, answer.GetId())
	}
	return answer.GetId(), nil
}

// Volume implements backend.Namespace.
func (m *meta) Volume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	m.tryReadRecords(ctx)
	if m.IsSnapshot(name) {
		f, s, err := m.lookUpSnapshot(ctx, name)
		if err != nil {
			return backend.VolumeInfo{}, err
		}
		return m.infoOf(f, s), nil
	}
	f, described, err := m.lookUpName(ctx, name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	info := m.info(*f.path.Load(), described)
	m.nameSource(ctx, f, &info)
	clients, err := m.clientsOf(ctx, f)
	info.Owner = m.ownerOf(f, clients)
	return info, err
}

// Volumes implements backend.Namespace. Only root may list the top directory. For another user, its list has
// the directory with the user's name, and the volumes that this client has seen.
func (m *meta) Volumes(ctx context.Context, dir string) ([]backend.VolumeInfo, error) {
	var found []backend.VolumeInfo
	var err error
	m.tryReadRecords(ctx)
	dir = strings.Trim(dir, "/")
	switch {
	case dir != "":
		if dir, err = pathOf(dir); err == nil {
			found, err = m.walk(ctx, dir)
		}
	case m.opts.User == Root:
		found, err = m.walk(ctx, "/")
	default:
		found, err = m.listAsUser(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("list volumes: %w", err)
	}
	var calls errgroup.Group
	calls.SetLimit(callsAtOnce)
	for i := range found {
		calls.Go(func() error {
			found[i].Name = strings.ToValidUTF8(found[i].Name, "\uFFFD")
			f, err := m.files.get(found[i].ID)
			if err != nil {
				return nil // it has just been removed
			}
			m.nameSource(ctx, f, &found[i])
			clients, err := m.clientsOf(ctx, f)
			found[i].Owner = m.ownerOf(f, clients)
			return err
		})
	}
	err = calls.Wait()
	slices.SortFunc(found, func(a, b backend.VolumeInfo) int { return strings.Compare(a.Name, b.Name) })
	return found, err
}

// walk lists the volumes below a directory. A directory that does not exist is empty.
func (m *meta) walk(ctx context.Context, dir string) (found []backend.VolumeInfo, err error) {
	var answer curvepb.ListResponse
	err = m.mds.call(ctx, curvepb.ListDir, &curvepb.FileRequest{Path: &dir}, &answer)
	if status := statusOf(err); status == curvepb.NotFound || status == curvepb.NoDirectory || status == curvepb.NotDirectory {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	for _, f := range answer.Files {
		at, err := pathOf(strings.TrimSuffix(dir, "/") + "/" + f.GetName())
		switch {
		case err != nil: // the recycle bin
		case isVolume(f):
			m.files.note(at, f)
			found = append(found, m.info(at, f))
		case f.GetType() == curvepb.TypeDirectory && (m.opts.User == Root || f.GetOwner() == m.opts.User):
			below, err := m.walk(ctx, at)
			if err != nil {
				return nil, err
			}
			found = append(found, below...)
		}
	}
	return found, nil
}

func (m *meta) listAsUser(ctx context.Context) ([]backend.VolumeInfo, error) {
	home := "/" + m.opts.User
	found, err := m.walk(ctx, home)
	if errors.Is(err, backend.ErrDenied) { // another user has the name, unless the clock is wrong
		err = m.mds.checkUser(ctx)
	}
	if err != nil {
		return nil, err
	}
	for _, f := range m.files.all() {
		at := *f.path.Load()
		if strings.HasPrefix(at, home+"/") {
			continue
		}
		switch described, err := m.lookUpAgain(ctx, f); {
		case err == nil:
			found = append(found, m.info(at, described))
		case !errors.Is(err, backend.ErrNotFound) && !errors.Is(err, backend.ErrDenied):
			return nil, err
		}
	}
	return found, nil
}

// ResizeVolume implements backend.Namespace.
func (m *meta) ResizeVolume(ctx context.Context, name string, size int64) (backend.VolumeInfo, error) {
	f, _, err := m.lookUpName(ctx, name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	request := &curvepb.ExtendRequest{Path: f.path.Load(), Length: new(uint64(max(size, 0)))}
	if err := m.mds.call(ctx, curvepb.ExtendFile, request, new(curvepb.StatusResponse)); err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("resize volume %q to %d bytes: %w", f.name(), size, err)
	}
	return m.Volume(ctx, name)
}

// RenameVolume implements backend.Namespace.
func (m *meta) RenameVolume(ctx context.Context, id backend.VolumeID, newName string) (backend.VolumeInfo, error) {
	to, err := pathOf(newName)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	f, err := m.files.get(id)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	request := &curvepb.RenameRequest{Path: f.path.Load(), NewPath: &to, Id: new(uint64(id)), ReplacedId: new(uint64(noSuchID))}
	if request.GetPath() != to {
		if err = m.checkRename(ctx, f, to); err == nil {
			err = m.inDirectory(ctx, to, func() error { return m.mds.call(ctx, curvepb.RenameFile, request, new(curvepb.StatusResponse)) })
		}
	}
	if errors.Is(err, backend.ErrUnreachable) {
		return backend.VolumeInfo{}, err
	}
	// The volume may have its new name in spite of an error, if the call was repeated.
	info, lookUpErr := m.Volume(ctx, to)
	switch {
	case lookUpErr == nil && info.ID == id:
		m.tryEditNotes(ctx, f, func(*notes) {}) // updates the path in the notes
		return info, nil
	case err == nil:
		err = fmt.Errorf("%w: it was moved again at once", errors.Join(backend.ErrNotFound, lookUpErr))
	}
	return backend.VolumeInfo{}, fmt.Errorf("rename volume %q to %q: %w", f.name(), to[1:], err)
}

// noRecords is the backend.RecordStore of a client that was given none.
type noRecords struct{}

var errNoRecords = fmt.Errorf("%w: CurveBS has no place for records, and this client has none of its own", backend.ErrNotSupported)

func (noRecords) Record(_ context.Context, key string) (backend.Record, error) {
	return backend.Record{}, fmt.Errorf("%w: no record %q", backend.ErrNotFound, key)
}
func (noRecords) Records(context.Context, string) ([]backend.Record, error) { return nil, nil }
func (noRecords) RecordChanges(context.Context, string, uint64) ([]backend.Record, uint64, error) {
	return nil, 1, nil
}
func (noRecords) PutRecord(context.Context, string, []byte, uint64) (uint64, error) {
	return 0, errNoRecords
}
func (noRecords) DeleteRecord(context.Context, string, uint64) error { return errNoRecords }

package curvebs

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// CreateVolume implements backend.Namespace. It creates the directories too. The cluster chooses the sizes of
// blocks, chunks and segments.
func (m *meta) CreateVolume(ctx context.Context, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	at, err := pathOf(spec.Name)
	if err == nil {
		err = m.checkSpec(spec)
	}
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	request := &curvepb.CreateRequest{Path: &at, Type: new(int32(curvepb.TypeVolume)), Length: new(uint64(spec.Size))}
	if g := spec.Geometry; g.Striped() {
		request.StripeUnit, request.StripeCount = new(uint64(g.StripeUnit)), new(uint64(g.StripeCount))
	}
	if m.opts.Poolset != "" {
		request.Poolset = &m.opts.Poolset
	}
	var info backend.VolumeInfo
	err = m.inDirectory(ctx, at, func() error {
		repeated, err := m.mds.change(ctx, curvepb.CreateFile, request, new(curvepb.StatusResponse))
		switch {
		case repeated && statusOf(err) == curvepb.Exists:
			return fmt.Errorf("%w, perhaps by this request, whose first answer was lost: check the volume", err)
		case statusOf(err) == curvepb.NoPoolset:
			names, _ := m.poolsets(ctx)
			return fmt.Errorf("%w: start the gateway with --curve-poolset and one of %.80q", err, names)
		case err != nil:
			return err
		}
		if info, err = m.finishVolume(ctx, at, spec); err != nil {
			return errors.Join(err, m.discard(ctx, at))
		}
		return nil
	})
	if err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("create volume %q: %w", at[1:], err)
	}
	return info, nil
}

// finishVolume gives a new volume an epoch and its limits, and checks that it has its stripes: releases before 1.2 ignore them.
func (m *meta) finishVolume(ctx context.Context, at string, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	if m.release.Has(curvepb.Epochs) { // a client that opens a volume without an epoch can never be fenced
		if err := m.mds.call(ctx, curvepb.IncreaseEpoch, &curvepb.FileRequest{Path: &at}, new(curvepb.FileResponse)); err != nil {
			return backend.VolumeInfo{}, err
		}
	}
	switch info, err := m.Volume(ctx, at); {
	case err == nil && spec.Geometry.Striped() && !info.Geometry.Striped():
		return info, fmt.Errorf("%w: this release of CurveBS has no stripes: leave them out", backend.ErrNotSupported)
	case err != nil, spec.QoS == backend.QoS{}:
		return info, err
	}
	return m.SetQoS(ctx, at, spec.QoS)
}

// undoTimeout bounds the removal of what a failed call has made.
const undoTimeout = 2 * time.Second

// discard removes the volume that a failed call has made, even if ctx has ended. Only root can also purge it.
func (m *meta) discard(ctx context.Context, at string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	removed, err := m.RemoveVolume(ctx, at)
	if err != nil {
		return fmt.Errorf("and the new volume %q is left: remove it with `volume rm` (%v)", at[1:], err)
	}
	_, _ = m.PurgeVolume(ctx, removed.ID) // it takes no space in the recycle bin
	return nil
}

func (m *meta) checkSpec(spec backend.VolumeSpec) error {
	g, usual := spec.Geometry.WithDefaults(), backend.DefaultGeometry()
	switch {
	case m.release.Has(curvepb.LocalSnapshots):
		return fmt.Errorf("a new volume would be of no use: %w", errLocalSnapshots)
	case spec.Size <= 0:
		return fmt.Errorf("%w: size %d: give a size above 0", backend.ErrInvalid, spec.Size)
	case g.ChunkSize != usual.ChunkSize || g.SegmentSize != usual.SegmentSize:
		return fmt.Errorf("%w: a CurveBS cluster has one chunk size and one segment size for all volumes: leave them out", backend.ErrNotSupported)
	case spec.QoS != backend.QoS{}:
		return errors.Join(m.checkQoS(spec.QoS), g.Validate())
	}
	return g.Validate()
}

// inDirectory runs a call that creates a path. If directories of the path are missing, it creates them and runs the
// call again. If that fails, it removes them.
func (m *meta) inDirectory(ctx context.Context, at string, call func() error) error {
	if err := call(); statusOf(err) != curvepb.NotFound || path.Dir(at) == "/" {
		return err
	}
	return m.withDirectories(ctx, at, call)
}

// withDirectories creates the missing directories of a path, and runs a call. If that fails, it removes them.
func (m *meta) withDirectories(ctx context.Context, at string, call func() error) (err error) {
	var made []string
	for i := 1; i < len(at) && err == nil; i++ {
		if at[i] != '/' {
			continue
		}
		request := &curvepb.CreateRequest{Path: new(at[:i]), Type: new(int32(curvepb.TypeDirectory))}
		if err = m.mds.call(ctx, curvepb.CreateFile, request, new(curvepb.StatusResponse)); err == nil {
			made = append(made, at[:i])
		} else if statusOf(err) == curvepb.Exists {
			err = nil
		}
	}
	if err == nil {
		err = call()
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
		defer cancel()
		for _, dir := range slices.Backward(made) { // the MDS refuses to delete a directory that is no longer empty
			_ = m.mds.call(ctx, curvepb.DeleteFile, &curvepb.DeleteRequest{Path: &dir}, new(curvepb.StatusResponse))
		}
	}
	return err
}

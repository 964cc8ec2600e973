package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
)

// source is a repository.Source. It keeps its snapshots open, so that nobody removes them.
type source struct {
	gw       *gateway.Gateway
	of       repository.Snapshot
	volume   string // its present name
	snapshot *gateway.Handle
	opened   []*gateway.Handle
	// whyAllRead explains why the whole volume is read. It is "" if an earlier snapshot shows what has changed.
	whyAllRead string
}

func openSource(ctx context.Context, gw *gateway.Gateway, of repository.Snapshot) (*source, error) {
	id, _ := of.ID.Split()
	v, err := gw.VolumeByID(ctx, id)
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return nil, err
	}
	s := &source{gw: gw, of: of, volume: cmp.Or(v.Name, of.Volume)}
	s.whyAllRead = "the place has no earlier backup of a volume with this ID and size"
	s.snapshot, err = s.open(ctx, of)
	return s, err
}

// find returns ErrNotFound also if another snapshot has the name now.
func (s *source) find(ctx context.Context, want repository.Snapshot) (backend.VolumeInfo, error) {
	v, err := s.gw.Volume(ctx, s.volume+"@"+want.Name)
	if err == nil && (v.ID != want.ID || !v.CreatedAt.Equal(want.Time)) {
		err = fmt.Errorf("%w: snapshot %s was removed, and another one has its name", backend.ErrNotFound, v.Name)
	}
	return v, err
}

func (s *source) open(ctx context.Context, want repository.Snapshot) (*gateway.Handle, error) {
	h, err := s.gw.Attach(ctx, attach.Request{Volume: s.volume + "@" + want.Name, Policy: attach.Reader, Kind: attach.Task, Client: "backup"})
	if err != nil {
		return nil, err
	}
	if _, err := s.find(ctx, want); err != nil {
		h.Release()
		return nil, err
	}
	s.opened = append(s.opened, h)
	return h, nil
}

func (s *source) close() {
	for _, h := range s.opened {
		h.Release()
	}
}

func (s *source) Read(ctx context.Context, data []byte, off int64) error {
	return s.snapshot.Read(ctx, data, off)
}

func (s *source) Allocation(ctx context.Context, off, length int64, limit int) ([]backend.Extent, error) {
	return s.snapshot.Extents(ctx, off, length, limit, nil)
}

func (s *source) Changes(ctx context.Context, other repository.Snapshot) (repository.Extents, error) {
	var opened *gateway.Handle
	v, err := s.find(ctx, other)
	if err == nil && !v.Bookmark {
		opened, err = s.open(ctx, other)
	}
	older, newer := v.Name, s.snapshot
	s.whyAllRead = ""
	switch {
	case errors.Is(err, backend.ErrNotFound), err == nil && v.Bookmark && s.of.ID.Precedes(other.ID):
		s.whyAllRead = fmt.Sprintf("the snapshot %s of the last backup is gone", other.Name)
		return nil, nil
	case err != nil:
		return nil, err
	case other.ID == s.of.ID:
		return unchanged, nil
	case s.of.ID.Precedes(other.ID):
		older, newer = newer.Info().Name, opened
	}
	since, err := s.gw.Baseline(ctx, older)
	return func(ctx context.Context, off, length int64, limit int) ([]backend.Extent, error) {
		return newer.Changes(ctx, since, off, length, limit, nil)
	}, err
}

func unchanged(_ context.Context, _, length int64, _ int) ([]backend.Extent, error) {
	return []backend.Extent{{Length: length, Hole: true}}, nil
}

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/internal/attach"
)

// source is a repository.Source. It keeps its snapshots open, so that nobody removes them.
type source struct {
	gw       *gateway.Gateway
	of       repository.Snapshot
	volume   string // its present name
	snapshot *gateway.Handle
	opened   []*gateway.Handle
}

func openSource(ctx context.Context, gw *gateway.Gateway, of repository.Snapshot) (*source, error) {
	id, _ := of.ID.Split()
	v, err := gw.VolumeByID(ctx, id)
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return nil, err
	}
	s := &source{gw: gw, of: of, volume: cmp.Or(v.Name, of.Volume)}
	s.snapshot, err = s.open(ctx, of)
	return s, err
}

// open returns ErrNotFound also if another snapshot has the name now.
func (s *source) open(ctx context.Context, want repository.Snapshot) (*gateway.Handle, error) {
	name := s.volume + "@" + want.Name
	h, err := s.gw.Attach(ctx, attach.Request{Volume: name, Policy: attach.Reader, Kind: attach.Task, Client: "backup"})
	if err != nil {
		return nil, err
	}
	v, err := s.gw.Volume(ctx, name)
	if err == nil && (v.ID != want.ID || !v.CreatedAt.Equal(want.Time)) {
		err = fmt.Errorf("%w: snapshot %s was removed, and another one has its name", backend.ErrNotFound, name)
	}
	if err != nil {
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
	older, err := s.open(ctx, other)
	newer := s.snapshot
	switch {
	case errors.Is(err, backend.ErrNotFound):
		return nil, nil
	case err != nil:
		return nil, err
	case other.ID == s.of.ID:
		return unchanged, nil
	case s.of.ID.Precedes(other.ID):
		older, newer = newer, older
	}
	since, err := s.gw.Baseline(ctx, older.Info().Name)
	return func(ctx context.Context, off, length int64, limit int) ([]backend.Extent, error) {
		return newer.Changes(ctx, since, off, length, limit, nil)
	}, err
}

func unchanged(_ context.Context, _, length int64, _ int) ([]backend.Extent, error) {
	return []backend.Extent{{Length: length, Hole: true}}, nil
}

package schedule

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A tenant's new volume must be protected without anybody remembering it. So a top directory can have schedules, and
// each volume below it gets a copy of those for whose target it has none of its own.

const (
	directoryPrefix = "directory-schedule/"
	// inheritEvery is how often a gateway looks for volumes that were made without a call of Inherit.
	inheritEvery = 10 * time.Minute
)

// Inherit brings the copies up to date for a volume, or for all below DIRECTORY/. The first turn of a copy is at its
// regular time, since a new volume is empty.
func (s *Scheduler) Inherit(ctx context.Context, name string) error {
	top := backend.TopDirectory(name)
	if backend.CheckTenantName(top) != nil {
		return nil
	}
	models, err := s.records(ctx, directoryPrefix+top+"/")
	var volumes []backend.VolumeInfo
	if err == nil && strings.HasSuffix(name, "/") {
		volumes, err = s.opts.Meta.Volumes(ctx, top)
	} else if err == nil && len(models) > 0 {
		volumes = make([]backend.VolumeInfo, 1)
		volumes[0], err = s.opts.Meta.Volume(ctx, name)
	}
	for i := 0; i < len(volumes) && err == nil; i++ {
		err = s.copyTo(ctx, volumes[i], models)
	}
	s.Wake()
	if errors.Is(err, backend.ErrNotFound) { // The directory is empty, or the volume is gone.
		return nil
	}
	return err
}

func (s *Scheduler) copyTo(ctx context.Context, v backend.VolumeInfo, models []*record) error {
	if v.Source == backend.FromBackup || strings.HasPrefix(path.Base(v.Name), backend.PartialRestore) { // Its data is still coming.
		return nil
	}
	for {
		if err := s.tryCopyTo(ctx, v, models); !errors.Is(err, backend.ErrConflict) { // A turn has changed a record meanwhile.
			return err
		}
	}
}

func (s *Scheduler) tryCopyTo(ctx context.Context, v backend.VolumeInfo, models []*record) error {
	has, err := s.records(ctx, (&record{ID: v.ID}).key())
	for _, r := range has {
		if err == nil && r.Inherited && findTarget(models, r.Target) == nil {
			err = s.opts.Meta.DeleteRecord(ctx, r.key(), r.version)
		}
	}
	for _, model := range models {
		r := findTarget(has, model.Target)
		if r == nil {
			r = &record{ID: v.ID, LastName: v.Name, Schedule: Schedule{Target: model.Target, Inherited: true}}
		}
		if err == nil && r.Inherited && (r.Every != model.Every || r.Keep != model.Keep || r.Lock != model.Lock || r.Host != model.Host) {
			r.Format, r.Host, r.Every, r.Keep, r.Lock = model.Format, model.Host, model.Every, model.Keep, model.Lock
			r.Next = r.nextTurn(s.opts.Now())
			err = s.putUnlessUnknown(ctx, r)
		}
	}
	return err
}

// putUnlessUnknown is put, but leaves a record alone that this version cannot decode.
func (s *Scheduler) putUnlessUnknown(ctx context.Context, r *record) error {
	isNew := r.version == 0
	err := s.put(ctx, r)
	if isNew && errors.Is(err, backend.ErrConflict) {
		return nil
	}
	return err
}

func findTarget(all []*record, target string) *record {
	if i := slices.IndexFunc(all, func(r *record) bool { return r.Target == target }); i >= 0 {
		return all[i]
	}
	return nil
}

// inheritRegularly covers the volumes of mirrors and of the Go library, and those whose gateway died before Inherit.
func (s *Scheduler) inheritRegularly(ctx context.Context) {
	for range waits.Ticks(ctx, inheritEvery) {
		models, err := s.records(ctx, directoryPrefix)
		for _, r := range slices.CompactFunc(models, func(a, b *record) bool { return a.Directory == b.Directory }) {
			err = errors.Join(err, s.Inherit(ctx, r.Directory+"/"))
		}
		if err != nil && ctx.Err() == nil {
			s.opts.Logger.Warn("some volumes may lack the schedules of their directory", "error", err)
		}
	}
}

// checkTenant returns ErrNotFound unless a top directory is a tenant's, so that a mistyped name is noticed.
func (s *Scheduler) checkTenant(ctx context.Context, name string) error {
	r, err := s.opts.Meta.Record(ctx, backend.TenantRecords+name)
	if t, _ := backend.DecodeTenant(r); t.Removed || errors.Is(err, backend.ErrNotFound) {
		return fmt.Errorf("%w: no tenant %s: name a volume, or make the tenant with `tenant set`", backend.ErrNotFound, name)
	}
	return err
}

package schedule

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

// sparedKey names the record that lists, with spaces between them, the snapshots that users have named like a schedule's.
func sparedKey(id backend.VolumeID) string { return fmt.Sprint("spared-snapshots/", uint64(id)) }

// Spare records that a user's VOLUME@SNAPSHOT is not a schedule's, even if it is named like one, so that retention
// leaves it alone. Call it before the snapshot is made.
func (s *Scheduler) Spare(ctx context.Context, name string) error {
	if timeInName(backend.VolumeInfo{Name: name}).IsZero() {
		return nil
	}
	volume, snapshot, _ := backend.SplitSnapshot(name)
	v, err := s.opts.Meta.Volume(ctx, volume)
	if err != nil {
		return err
	}
	all, err := s.opts.Snapshots.Snapshots(ctx, volume)
	gone := func(snapshot string) bool {
		return !slices.ContainsFunc(all, func(one backend.VolumeInfo) bool { return one.Name == v.Name+"@"+snapshot })
	}
	if err != nil || !gone(snapshot) {
		return err
	}
	_, err = records.Update(ctx, s.opts.Meta, sparedKey(v.ID), func(old backend.Record) ([]byte, error) {
		names := strings.Fields(string(old.Data))
		older := max(0, len(names)-backend.MaxSnapshots) // the newer ones may not exist yet
		return []byte(strings.Join(slices.Concat(slices.DeleteFunc(names[:older], gone), names[older:], []string{snapshot}), " ")), nil
	})
	return err
}

// ownSnapshots lists the snapshots of a volume that schedules have made.
func (s *Scheduler) ownSnapshots(ctx context.Context, v backend.VolumeInfo) ([]backend.VolumeInfo, error) {
	all, err := s.opts.Snapshots.Snapshots(ctx, v.Name)
	if err != nil {
		return nil, err
	}
	spared, err := s.opts.Meta.Record(ctx, sparedKey(v.ID))
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return nil, err
	}
	return slices.DeleteFunc(all, func(one backend.VolumeInfo) bool {
		_, name, _ := backend.SplitSnapshot(one.Name)
		return timeInName(one).IsZero() || strings.Contains(string(spared.Data), name)
	}), nil
}

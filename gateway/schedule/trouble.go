package schedule

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// Troubles lists the schedules whose last turn, or its task, has failed. It does no IO.
func (s *Scheduler) Troubles() (all []backend.Trouble) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(s.troubles)) {
		all = append(all, s.troubles[key])
	}
	return all
}

// noteTroubles updates Troubles. They stay as they are if the metadata fail.
func (s *Scheduler) noteTroubles(ctx context.Context) {
	failing, err := s.failing(ctx)
	if err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	troubles := make(map[string]backend.Trouble, len(failing))
	for key, p := range failing {
		troubles[key] = backend.TroubleOf(p, cmp.Or(s.troubles[key].Since, time.Now()))
	}
	s.troubles = troubles
}

// failing describes the failures, by the key of their record.
func (s *Scheduler) failing(ctx context.Context) (failing map[string]problem.Problem, err error) {
	var ofTask map[string]string
	if s.opts.TaskErrors != nil && s.index.hasTasks() {
		if ofTask, err = s.opts.TaskErrors(ctx); err != nil {
			return nil, err
		}
	}
	failed := s.index.failing(ofTask)
	var ids []backend.VolumeID
	for _, r := range failed {
		ids = append(ids, r.ID)
	}
	volumes, err := backend.LookUpVolumes(ctx, s.opts.Meta, ids...)
	failing = map[string]problem.Problem{}
	for key, r := range failed {
		v, exists := volumes[r.ID]
		if !exists || v.State == backend.VolumeRecycled {
			continue
		}
		kind, what := problem.SnapshotsFailing, "snapshots of "+v.Name
		if r.Target != "" {
			kind, what = problem.BackupFailing, "backups of "+v.Name+" to "+r.Target
		}
		failing[key] = problem.New(kind, problem.Volume.Named(v.Name), "scheduled %s fail: %s", what, cmp.Or(r.Error, ofTask[r.Task])).
			Explained("", "mend the cause, and the next turn clears this; see `curve-nbd volume schedule list`")
	}
	return failing, err
}

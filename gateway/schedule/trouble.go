package schedule

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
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
func (s *Scheduler) noteTroubles(ctx context.Context, records []*record) {
	failing, err := s.failing(ctx, records)
	if err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	troubles := make(map[string]backend.Trouble, len(failing))
	for key, what := range failing {
		troubles[key] = backend.Trouble{What: what, Since: cmp.Or(s.troubles[key].Since, time.Now())}
	}
	s.troubles = troubles
}

// failing describes the failures, by the key of their record.
func (s *Scheduler) failing(ctx context.Context, records []*record) (failing map[string]string, err error) {
	var ofTask map[string]string
	if s.opts.TaskErrors != nil && slices.ContainsFunc(records, func(r *record) bool { return r.Task != "" }) {
		if ofTask, err = s.opts.TaskErrors(ctx); err != nil {
			return nil, err
		}
	}
	of := map[backend.VolumeID][]*record{}
	for _, r := range records {
		if r.Error != "" || ofTask[r.Task] != "" {
			of[r.ID] = append(of[r.ID], r)
		}
	}
	if len(of) == 0 {
		return nil, nil
	}
	failing = map[string]string{}
	volumes, err := s.opts.Meta.Volumes(ctx, "")
	for _, v := range volumes {
		for _, r := range of[v.ID] {
			what := "snapshots of " + v.Name
			if r.Target != "" {
				what = "backups of " + v.Name + " to " + r.Target
			}
			failing[r.key()] = fmt.Sprintf("scheduled %s fail: %s; see `volume schedule list`", what, cmp.Or(r.Error, ofTask[r.Task]))
		}
	}
	return failing, err
}

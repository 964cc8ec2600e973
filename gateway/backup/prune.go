package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/task"
)

var errBackingUp = fmt.Errorf("%w: the volume is being backed up", backend.ErrBusy)

type pruneArgs struct {
	In          Target `json:"in"`
	AllClusters bool   `json:"all_clusters,omitempty"`
}

// Prune starts to delete the data that no backup needs. It skips volumes that are being backed up. It cannot
// know that of other clusters, so it skips their volumes too, unless allClusters is set.
func (s *Service) Prune(ctx context.Context, in Target, allClusters bool) (task.Task, error) {
	repo, err := s.reach(ctx, &in, false)
	if err != nil {
		return task.Task{}, err
	}
	repo.Close()
	return s.tasks.Start(ctx, task.Spec{Kind: kindPrune, Subject: in.URL, Args: pruneArgs{in, allClusters}, Local: in.IsDir()})
}

func (s *Service) runPrune(ctx context.Context, run *task.Run) (any, error) {
	var a pruneArgs
	if err := run.Load(&a, nil); err != nil {
		return nil, err
	}
	cluster, err := s.meta.ClusterID(ctx)
	if err != nil {
		return nil, err
	}
	repo, err := a.In.open(ctx, false)
	if err != nil {
		return nil, err
	}
	defer repo.Close()
	all, err := repo.Series(ctx)
	if err != nil {
		return nil, err
	}
	var pruned api.Pruned
	for _, series := range all {
		if !a.AllClusters && !repository.InCluster(series, cluster) {
			pruned.ForeignVolumes++
			continue
		}
		deleted, err := s.pruneSeries(ctx, repo, series, run.ID())
		if errors.Is(err, errBackingUp) {
			pruned.BusyVolumes++
		} else if err != nil {
			return nil, err
		}
		for _, size := range deleted {
			pruned.Objects++
			pruned.FreedBytes += size
		}
		run.Progress(pruned.FreedBytes, 0)
	}
	return pruned, nil
}

// pruneSeries needs no lock. It deletes only if no backup of the series, but the task self, has run while
// it searched. A later backup builds on a manifest that the search has seen.
func (s *Service) pruneSeries(ctx context.Context, repo *repository.Repository, series, self string) (repository.Garbage, error) {
	search, cancel := context.WithTimeout(ctx, task.KeepEnded/2) // else a backup could come and be forgotten meanwhile
	defer cancel()
	before, err := s.endedBackups(search, series, self)
	if err != nil {
		return nil, err
	}
	garbage, err := repo.Garbage(search, series)
	if err != nil {
		return nil, err
	}
	after, err := s.endedBackups(search, series, self)
	if err != nil {
		return nil, err
	}
	if maps.DeleteFunc(after, func(id string, _ bool) bool { return before[id] }); len(after) > 0 {
		return nil, errBackingUp
	}
	return garbage, repo.Prune(ctx, garbage)
}

// endedBackups returns the tasks of a series, or errBackingUp. Their place does not count: it may have two names.
func (s *Service) endedBackups(ctx context.Context, series, self string) (map[string]bool, error) {
	tasks, err := s.tasks.List(ctx)
	ids := map[string]bool{}
	for _, t := range tasks {
		if t.Kind != kindBackup || t.ID == self || !strings.HasPrefix(t.Resource, series+" ") {
			continue
		}
		if ids[t.ID] = true; !t.State.Ended() {
			return nil, errBackingUp
		}
	}
	return ids, err
}

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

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

// Prune starts a task that deletes the data that no backup needs, also that of tenants. It skips volumes that are being
// backed up. It cannot see the tasks of other clusters, so it skips their volumes too, unless allClusters is set.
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
	var pruned api.Pruned
	err = s.eachRepository(ctx, a.In, func(in Target, repo *repository.Repository) error {
		if in.URL == a.In.URL {
			pruned.Retention = string(repo.Retention(ctx))
		}
		all, err := repo.Series(ctx)
		if err != nil {
			return err
		}
		pruner := &pruner{tasks: s.tasks, repo: repo, self: run.ID()}
		for _, series := range all {
			if !a.AllClusters && !repository.InCluster(series, cluster) {
				pruned.ForeignVolumes++
				continue
			}
			deleted, err := pruner.prune(ctx, series)
			if errors.Is(err, errBackingUp) {
				pruned.BusyVolumes++
			} else if err != nil {
				return err
			}
			for _, size := range deleted {
				pruned.Objects++
				pruned.FreedBytes += size
			}
			run.Progress(pruned.FreedBytes, 0)
		}
		return nil
	})
	if pruned.Retention != "" {
		pruned.FreedBytes, pruned.RetainedBytes = 0, pruned.FreedBytes
	}
	return pruned, err
}

// A search for garbage must end within searchTime of its first listing of the tasks. After a longer time, a backup
// could have run and its record expired unnoticed. A search begins with a catalog that is at most catalogLife old.
const (
	searchTime  = task.KeepEnded * 6 / 10
	catalogLife = task.KeepEnded / 10
)

// pruner deletes the garbage of one series after the other, and shares one listing of the manifests among them.
//
// A running backup needs packs that no manifest names yet, and S3 has no lock that all servers support. So a pruner
// lists the tasks before it lists the manifests, and again after its search. It deletes only if no backup of the
// series, other than the task self, has run in between. A later backup is safe, because it builds on a manifest that
// the search has seen.
type pruner struct {
	tasks *task.Runner
	repo  *repository.Repository
	self  string
	// only has the series that will be pruned; nil if that may be any.
	only []string

	catalog *repository.Catalog
	// ended has the tasks that had ended before the catalog was listed. since is when the listing of the tasks began,
	// and listed is when the catalog was complete.
	ended         map[string]bool
	since, listed time.Time
}

// prune deletes the garbage of a series, and returns it. It returns errBackingUp if a backup of the series has run
// meanwhile.
func (p *pruner) prune(ctx context.Context, series string) (garbage repository.Garbage, err error) {
	reused := p.catalog != nil && time.Since(p.listed) < catalogLife
	if reused {
		garbage, err = p.search(ctx, series)
	}
	if !reused || errors.Is(err, backend.ErrUnreachable) { // a backup of the catalog may have been removed
		if err = p.list(ctx); err == nil {
			garbage, err = p.search(ctx, series)
		}
	}
	if err != nil {
		return nil, err
	}
	return garbage, p.repo.Prune(ctx, garbage)
}

// list makes a new catalog.
func (p *pruner) list(ctx context.Context) (err error) {
	p.catalog, p.ended, p.since = nil, map[string]bool{}, time.Now()
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	prefixes := p.only
	if prefixes == nil {
		prefixes = []string{""}
	}
	for _, prefix := range prefixes {
		tasks, err := p.tasks.ListWorkingOn(ctx, prefix)
		if err != nil {
			return err
		}
		for _, t := range tasks {
			p.ended[t.ID] = t.State.Ended()
		}
	}
	p.catalog, err = p.repo.Catalog(ctx)
	p.listed = time.Now()
	return err
}

func (p *pruner) search(ctx context.Context, series string) (repository.Garbage, error) {
	ctx, cancel := context.WithDeadline(ctx, p.since.Add(searchTime))
	defer cancel()
	garbage, err := p.catalog.Garbage(ctx, series)
	tasks, tasksErr := p.tasks.ListWorkingOn(ctx, series+" ") // in any backup place, since one may have two names
	if slices.ContainsFunc(tasks, func(t task.Task) bool { return t.Kind == kindBackup && t.ID != p.self && !p.ended[t.ID] }) {
		return nil, errBackingUp
	}
	return garbage, cmp.Or(err, tasksErr, ctx.Err())
}

package backup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/schedule"
)

// namesPerBackup limits the cost of cleanups: on average, one scheduled backup lists this many manifests, which is one
// page of an S3 listing.
const namesPerBackup = 1000

// cleanups has the scheduled backups whose expired data is still to be deleted. Deleting needs a listing of all
// manifests, since only that shows backups under a volume's former names. In a large backup place, several backups
// therefore share one listing. Entries that a restart loses are added again by the next backup.
type cleanups struct {
	mu     sync.Mutex          // guards places
	places map[string]*cleanup // by Target.snapshotPrefix
}

type cleanup struct {
	manifests int                  // in the last listing
	waiting   map[string]retention // by series
}

// retention says which backups to keep, up to a new one.
type retention struct {
	volume string
	newest repository.Ref
	keep   schedule.Keep
}

// add notes a backup, and returns the series that its task must clean up. No series waits for more than one turn of its
// schedule.
func (c *cleanups) add(place string, r retention) (due map[string]retention) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.places[place] == nil {
		c.places[place] = &cleanup{waiting: map[string]retention{}}
	}
	p := c.places[place]
	_, again := p.waiting[r.newest.Series]
	p.waiting[r.newest.Series] = r
	if again || len(p.waiting)*namesPerBackup >= p.manifests {
		due, p.waiting = p.waiting, map[string]retention{}
	}
	return due
}

func (c *cleanups) listed(place string, manifests int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.places[place].manifests = manifests
}

// expire removes the scheduled backups that are not to be kept and, now or after a later backup, their data.
func (s *Service) expire(ctx context.Context, repo *repository.Repository, a backupArgs, self string) error {
	if a.Keep == nil {
		return nil
	}
	own, place := retention{a.Snapshot.Volume, a.Ref, *a.Keep}, a.To.snapshotPrefix()
	recent, err := repo.ListRecent(ctx, a.Ref.Series, a.Snapshot.Volume)
	if err == nil {
		err = s.removeExpired(ctx, repo, recent, own)
	}
	if err != nil {
		return err
	}
	due := s.cleanups.add(place, own)
	if len(due) == 0 {
		return nil
	}
	p := &pruner{tasks: s.tasks, repo: repo, self: self, only: slices.Sorted(maps.Keys(due))}
	if err := p.list(ctx); err != nil {
		return err
	}
	s.cleanups.listed(place, p.catalog.Len())
	for _, series := range p.only { // the catalog also has the backups under former names
		err = cmp.Or(err, s.removeExpired(ctx, repo, p.catalog.Backups(series), due[series]))
	}
	for _, series := range p.only {
		_, failed := p.prune(ctx, series)
		err = cmp.Or(err, failed)
		if errors.Is(failed, backend.ErrUnreachable) {
			break
		}
	}
	return err
}

// removeExpired applies a retention to backups of one series. refs may be incomplete: a backup that has expired within
// a subset has also expired within the whole series.
func (s *Service) removeExpired(ctx context.Context, repo *repository.Repository, refs []repository.Ref, r retention) error {
	// Ignore backups that sort after the new one, so that they cannot make it expire.
	refs = slices.DeleteFunc(refs[:slices.Index(refs, r.newest)+1], func(f repository.Ref) bool { return !f.Scheduled() })
	for _, ref := range schedule.Expired(r.keep, refs, repository.Ref.Time) {
		if err := s.remove(ctx, repo, ref); err != nil && !errors.Is(err, backend.ErrBusy) { // then the next turn does it
			return err
		} else if err == nil && s.onExpiry != nil {
			s.onExpiry(r.volume, ref.Time())
		}
	}
	return nil
}

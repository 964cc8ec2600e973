package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Three outcomes of tasks leave something wrong behind: a verification that has found damage, a failed lazy restore,
// whose volume goes on depending on the backup, and a backup that could not be locked. They are problems until a later
// command has mended them.

const unlockedWarning = "the backup is complete, but not locked: "

// retryDamage is the pause after the metadata have failed to list the tasks.
const retryDamage = 5 * time.Second

// Wake tells the service that a record has changed. It does not block.
func (s *Service) Wake() { waits.Wake(s.changed) }

// WatchDamage keeps those problems in Troubles up to date, until ctx ends.
func (s *Service) WatchDamage(ctx context.Context) {
	for pause := time.Duration(0); waits.Nap(ctx, pause, s.changed); {
		pause = retryDamage
		if found, err := s.findDamage(ctx); err == nil {
			s.damage.Store(&found)
			pause = waits.Forever
		}
	}
}

func (s *Service) findDamage(ctx context.Context) (found []backend.Trouble, _ error) {
	troubled, err := s.tasks.Troubled(ctx)
	if err == nil {
		found, err = s.findUnlocked(ctx, troubled)
	}
	failed := slices.DeleteFunc(troubled, func(t task.Task) bool {
		damage := t.Kind == kindVerify && failedWith(t, backend.ErrChecksum) && asOf(t.Subject) == "" // nobody can mend the past
		return !damage && (t.Kind != kindLazyRestore || t.State != task.Failed)
	})
	if err != nil || len(failed) == 0 {
		return found, err
	}
	all, err := s.tasks.List(ctx)
	if err != nil {
		return nil, err
	}
	lazy, err := s.lazyVolumes(ctx)
	for _, t := range failed {
		if slices.ContainsFunc(all, func(later task.Task) bool { return supersedes(later, t) }) {
			continue
		}
		reading := slices.IndexFunc(lazy, func(v backend.VolumeInfo) bool {
			return sourceOf(v) == t.Resource && v.Source == backend.FromBackup && v.State != backend.VolumeRecycled
		})
		if t.Kind == kindVerify {
			found = append(found, damagedPlace(t))
		} else if reading >= 0 {
			found = append(found, unfinishedRestore(t, lazy[reading]))
		}
	}
	return found, err
}

// findUnlocked returns a problem for each backup place in which the last backup of some volume is not locked.
func (s *Service) findUnlocked(ctx context.Context, troubled []task.Task) (found []backend.Trouble, _ error) {
	reported := map[string]bool{}
	for _, t := range troubled {
		var made api.Backup
		_, place, _ := strings.Cut(t.Subject, " to s3://")
		if t.Kind != kindBackup || reported[place] || json.Unmarshal(t.Result, &made) != nil || made.WhyUnlocked == "" {
			continue
		}
		others, err := s.tasks.ListWorkingOn(ctx, t.Resource)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(others, func(later task.Task) bool { return later.State == task.Done && later.Created.After(t.Created) }) {
			continue
		}
		reported[place] = true
		p := problem.New(problem.BackupUnlocked, problem.BackupPlace.Named("s3://"+place), "the last backup of %s to s3://%s is not locked: %s", made.Volume, place, made.WhyUnlocked)
		found = append(found, backend.TroubleOf(p.Explained("whoever has the credentials can destroy it", "mend the cause, and the next backup clears this"), t.Ended))
	}
	return found, nil
}

// TaskErrors is like task.Runner.Errors, but a backup that is not locked has not failed.
func (s *Service) TaskErrors(ctx context.Context) (map[string]string, error) {
	errorOf, err := s.tasks.Errors(ctx)
	maps.DeleteFunc(errorOf, func(_, text string) bool { return strings.HasPrefix(text, unlockedWarning) })
	return errorOf, err
}

func failedWith(t task.Task, cause error) bool {
	return t.State == task.Failed && errors.Is(task.ErrorOf(t.Error, t.Cause), cause)
}

// supersedes reports whether a task repeats the work of a failed one, so that only its own outcome counts.
func supersedes(later, failed task.Task) bool {
	if later.Kind != failed.Kind || !later.Created.After(failed.Created) || later.State == task.Cancelled {
		return false
	}
	if failed.Kind == kindLazyRestore {
		return later.Resource == failed.Resource
	}
	var result api.Verified
	_ = json.Unmarshal(later.Result, &result) // A task that has not succeeded has no result.
	// Damage that the place has no mark for shows only to a verification that reads the data.
	passed := later.State == task.Done && (result.Data || !strings.Contains(failed.Error, unmarkedAdvice))
	covers := strings.HasPrefix(failed.Subject+" ", later.Subject+" ") || strings.HasPrefix(failed.Subject, strings.TrimSuffix(later.Subject, "/")+"/"+tenantsDir+"/")
	return covers && (passed || failedWith(later, backend.ErrChecksum) || failedWith(later, backend.ErrNotFound))
}

func damagedPlace(t task.Task) backend.Trouble {
	what, _, _ := strings.Cut(t.Error, ":\n")
	p := problem.New(problem.BackupFailing, problem.BackupPlace.Named(t.Subject), "the verification of %s has failed: %s", t.Subject, what)
	do := fmt.Sprintf("`curve-nbd task wait %s` lists the damaged backups: make new ones, remove the others, and verify the whole place; if that is gone, mute this", t.ID)
	return backend.TroubleOf(p.Explained("these backups cannot be restored whole", do), t.Ended)
}

func unfinishedRestore(t task.Task, v backend.VolumeInfo) backend.Trouble {
	p := problem.New(problem.BackupFailing, problem.Volume.Named(v.Name), "the lazy restore of %s has failed: %s", v.Name, t.Error)
	do := "mend the cause and repeat `curve-nbd backup restore --lazy`, or see `curve-nbd backup abandon --help`"
	return backend.TroubleOf(p.Explained("the volume still reads from the backup "+v.SourceName, do), t.Ended)
}

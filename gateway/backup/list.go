package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
)

const manifestsAtOnce = 8

func describe(m *repository.Manifest) api.Backup {
	b := api.Backup{
		Name: m.Name(), Volume: m.Snapshot.Volume, Snapshot: m.Snapshot.Name, SizeBytes: m.Snapshot.Size,
		DataBytes: min(m.DataBytes(), m.Snapshot.Size), AddedBytes: m.AddedBytes(), TakenAt: m.Snapshot.Time.UTC().Format(time.RFC3339),
		LockMode: strings.ToLower(string(m.Lock.Mode)), WhyUnlocked: m.WhyUnlocked,
	}
	if b.LockMode != "" {
		b.LockedUntil = m.Lock.Until.UTC().Format(time.RFC3339)
	}
	return b
}

// lookUp describes a backup, even if its manifest is damaged.
func lookUp(ctx context.Context, repo *repository.Repository, ref repository.Ref) (api.Backup, error) {
	m, err := repo.Manifest(ctx, ref)
	if errors.Is(err, backend.ErrChecksum) {
		return api.Backup{Name: ref.ID, Unreadable: true, TakenAt: ref.Time().Format(time.RFC3339)}, nil
	}
	if err != nil {
		return api.Backup{}, err
	}
	return describe(m), nil
}

// List returns the backups of a volume, of a snapshot, of the volumes in a directory, or all for "", oldest first. If
// there are none, or damaged ones, advice may say which --as-of or which tenant's repository shows more.
func (s *Service) List(ctx context.Context, in Target, name string) (list []api.Backup, advice string, err error) {
	list, advice, err = s.list(ctx, &in, name)
	if err == nil && (len(list) == 0 || slices.ContainsFunc(list, func(b api.Backup) bool { return b.Unreadable })) {
		advice = cmp.Or(in.earlier(ctx, backend.ErrNotFound), advice)
	}
	return list, advice, err
}

func (s *Service) list(ctx context.Context, in *Target, name string) (_ []api.Backup, advice string, _ error) {
	volume, snapshot, isSnapshot := backend.SplitSnapshot(name)
	if volume != "" && !isSnapshot && s.isDirectory(ctx, volume) {
		list, advice, err := s.listVolume(ctx, in, "")
		dir := strings.TrimSuffix(volume, "/") + "/"
		return slices.DeleteFunc(list, func(b api.Backup) bool { return b.Volume != volume && !strings.HasPrefix(b.Volume, dir) }), advice, err
	}
	list, advice, err := s.listVolume(ctx, in, volume)
	return slices.DeleteFunc(list, func(b api.Backup) bool { return isSnapshot && b.Snapshot != snapshot }), advice, err
}

// isDirectory reports whether name ends in a slash, or is a directory in the gateway's store. Asking the backups
// instead would mean reading all their manifests.
func (s *Service) isDirectory(ctx context.Context, name string) bool {
	below, _ := s.gw.Volumes(ctx, name)
	return len(below) > 0 || strings.HasSuffix(name, "/")
}

func (s *Service) listVolume(ctx context.Context, in *Target, volume string) (_ []api.Backup, advice string, _ error) {
	repo, err := s.reach(ctx, in, false)
	if err != nil {
		return nil, "", err
	}
	defer repo.Close()
	refs, err := repo.ListVolume(ctx, volume)
	if err != nil {
		return nil, "", err
	}
	list := make([]api.Backup, len(refs))
	reads, reading := errgroup.WithContext(ctx)
	reads.SetLimit(manifestsAtOnce)
	var described atomic.Int64
	for i, ref := range refs {
		reads.Go(func() (err error) {
			defer func() { backend.ReportProgress(reading, described.Add(list[i].DataBytes), 0) }()
			if list[i], err = lookUp(reading, repo, ref); errors.Is(err, backend.ErrNotFound) { // removed meanwhile
				return nil
			}
			return err
		})
	}
	err = reads.Wait()
	if err == nil && slices.ContainsFunc(list, func(b api.Backup) bool { return b.LockedUntil != "" }) {
		if hidden := repo.HiddenAfter(ctx, refs...); !hidden.IsZero() {
			advice = hiddenAdvice(hidden)
		}
	}
	if advice == "" && (volume == "" || len(refs) == 0) {
		advice = s.partsAdvice(ctx, *in, repo, volume)
	}
	return slices.DeleteFunc(list, func(b api.Backup) bool { return b.Name == "" }), advice, err
}

// Remove removes a backup. Prune frees its space. It returns ErrNotFound if there is no such backup.
func (s *Service) Remove(ctx context.Context, in Target, name string) (b api.Backup, err error) {
	repo, err := s.reach(ctx, &in, false)
	if err != nil {
		return b, err
	}
	defer repo.Close()
	ref, err := s.find(ctx, repo, name)
	if err == nil {
		b, err = lookUp(ctx, repo, ref)
	}
	if err == nil {
		err = s.remove(ctx, repo, ref)
	}
	if err == nil {
		s.log.Info("backup removed", "backup", b.Name, "place", in.URL)
	}
	return b, err
}

// remove returns ErrBusy for a backup that is being restored here.
func (s *Service) remove(ctx context.Context, repo *repository.Repository, ref repository.Ref) error {
	unlock, err := s.inUse.lock(ref, true)
	if err != nil {
		return err
	}
	defer unlock()
	if err := s.tasks.CheckFree(ctx, ref.ID); err != nil {
		return err
	}
	if err := s.checkUnread(ctx, ref); err != nil {
		return err
	}
	return repo.Remove(ctx, ref)
}

package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/schedule"
	"github.com/opencurve/curve-nbd/gateway/task"
)

// undoTimeout bounds the cleanup after a cancelled backup, which may have been cancelled because its backup place is
// unreachable.
const undoTimeout = 20 * time.Second

// baseLayout is the format of the time that follows snapshotPrefix in a snapshot's name.
const baseLayout = "20060102-150405.000"

type backupArgs struct {
	To       Target              `json:"to"`
	Ref      repository.Ref      `json:"ref"`
	Snapshot repository.Snapshot `json:"snapshot"`
	// Own means that the snapshot was made for this backup.
	Own  bool           `json:"own,omitempty"`
	Keep *schedule.Keep `json:"keep,omitempty"`
}

// snapshotPrefix begins the names of the snapshots that are made for backups to t.
func (t Target) snapshotPrefix() string {
	return fmt.Sprintf("%s-%.4x-", pairing.KindBackup, sha256.Sum256([]byte(t.Endpoint+" "+t.URL)))
}

// Create starts a backup of VOLUME@SNAPSHOT. For VOLUME it makes a snapshot first, which stays until the next backup.
// It returns ErrBusy while the volume is being backed up to the same backup place.
func (s *Service) Create(ctx context.Context, name string, to Target) (task.Task, error) {
	return s.create(ctx, name, backupArgs{To: to})
}

// StartScheduled implements schedule.Backups.
func (s *Service) StartScheduled(ctx context.Context, volume, target string, keep schedule.Keep) (string, error) {
	t, err := s.create(s.watch.forSchedule(ctx), volume, backupArgs{To: Target{Name: target}, Keep: &keep})
	return t.ID, err
}

// LastScheduled implements schedule.Backups.
func (s *Service) LastScheduled(ctx context.Context, volume backend.VolumeInfo, target string) (last time.Time, err error) {
	series, err := s.seriesOf(ctx, volume)
	if err != nil {
		return last, err
	}
	repo, err := s.reach(s.watch.forSchedule(ctx), &Target{Name: target}, true)
	if err != nil {
		return last, err
	}
	defer repo.Close()
	refs, err := repo.ListRecent(ctx, series, volume.Name)
	for _, ref := range refs {
		if ref.Scheduled() {
			last = ref.Begun()
		}
	}
	return last, err
}

// seriesOf returns the backup series of v, which is a volume or one of its snapshots.
func (s *Service) seriesOf(ctx context.Context, v backend.VolumeInfo) (_ string, err error) {
	if of, _, is := backend.SplitSnapshot(v.Name); is {
		if v, err = s.gw.Volume(ctx, of); err != nil {
			return "", err
		}
	}
	cluster, err := s.meta.ClusterID(ctx)
	return repository.SeriesOf(cluster, v), err
}

func (s *Service) create(ctx context.Context, name string, a backupArgs) (t task.Task, err error) {
	if err := s.gw.CheckSnapshots("be backed up"); err != nil {
		return task.Task{}, err
	}
	v, err := s.gw.Volume(ctx, name)
	if err != nil {
		return t, err
	}
	if v.Bookmark {
		return t, fmt.Errorf("snapshot %q: %w", v.Name, backend.ErrBookmark)
	}
	series, err := s.seriesOf(ctx, v)
	if err != nil {
		return t, err
	}
	if err := s.checkTarget(ctx, a.To, v); err != nil { // before a place without a key is made
		return t, err
	}
	repo, err := s.reach(ctx, &a.To, true)
	if err != nil {
		return t, err
	}
	defer repo.Close()
	if err := repo.CheckLifecycle(ctx); err != nil {
		return t, err
	}
	spec := task.Spec{
		Kind: kindBackup, Subject: v.Name + " to " + a.To.URL, Volume: v.Name, Args: &a, Local: a.To.IsDir(),
		Resource: series + " " + a.To.snapshotPrefix(),
	}
	if err := s.tasks.CheckFree(ctx, spec.Resource); err != nil {
		return t, err
	}
	a.Own = v.State != backend.VolumeSnapshot
	if a.Own {
		// If the task does not start, the next backup removes the snapshot, and on CurveBS Serve does.
		made, err := s.gw.CreateSnapshots(ctx, []string{v.Name + "@" + a.To.snapshotPrefix() + time.Now().UTC().Format(baseLayout)})
		if err != nil {
			return t, err
		}
		v = made[0]
	}
	volume, snapshot, _ := backend.SplitSnapshot(v.Name)
	a.Snapshot = repository.Snapshot{Volume: volume, Name: snapshot, ID: v.ID, Time: v.CreatedAt, Size: v.Size, Geometry: v.Geometry, ClusterBlocks: s.gw.CurveBS() != nil,
		Encrypted: v.Encrypted()}
	if a.Ref, err = repo.NextRef(ctx, series, a.Snapshot, a.Keep != nil, a.Own); err != nil {
		return t, err
	}
	return s.tasks.Start(ctx, spec)
}

func (s *Service) runBackup(ctx context.Context, run *task.Run) (any, error) {
	var a backupArgs
	var at repository.WritePoint
	if err := run.Load(&a, &at); err != nil {
		return nil, err
	}
	s.watch.with(run, func(t *watchedTask) { t.volume = a.Snapshot.Volume })
	repo, err := s.open(ctx, a.To, false)
	if err != nil {
		return nil, err
	}
	defer repo.Close()
	m, err := repo.Manifest(ctx, a.Ref) // the previous gateway may have died after storing it
	var whyAllRead string
	if errors.Is(err, backend.ErrNotFound) || errors.Is(err, backend.ErrChecksum) {
		m, whyAllRead, err = s.write(ctx, repo, a, run, at)
	}
	if err == nil && a.Own {
		err = s.release(ctx, a.Snapshot.Volume+"@"+a.Snapshot.Name)
	}
	if err != nil {
		return nil, err
	}
	if m.WhyUnlocked != "" {
		run.Warn(errors.New(unlockedWarning + m.WhyUnlocked))
	}
	damage := s.reread(ctx, repo, a, m) // before retention, which may remove the previous backup, whose time reread needs
	for _, err := range []error{s.removeOldBases(ctx, a), s.expire(ctx, repo, a, run.ID())} {
		if errors.Is(err, backend.ErrBusy) {
			s.log.Warn("a backup is done, but old snapshots or backups stay until the next one", "backup", m.Name(), "error", err)
		} else if err != nil {
			run.Warn(fmt.Errorf("the backup is complete, but its retention has failed, so old data stays: %w", err))
		}
	}
	if damage != nil {
		run.Warn(damage)
	}
	done := describe(m)
	done.WhyAllRead = whyAllRead
	return done, nil
}

// release frees the data of a snapshot whose backup is complete. If the snapshot is gone, the next backup reads the
// whole volume.
func (s *Service) release(ctx context.Context, name string) error {
	err := whenClosed(ctx, func() (backend.VolumeInfo, error) { return backend.VolumeInfo{}, s.gw.ReleaseSnapshot(ctx, name) })
	if errors.Is(err, backend.ErrStaleEpoch) {
		err = s.removeSnapshot(ctx, name)
	}
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

// reread verifies the share of a scheduled backup's packs that has become due since the previous one.
func (s *Service) reread(ctx context.Context, repo *repository.Repository, a backupArgs, m *repository.Manifest) error {
	if a.Keep == nil {
		return nil
	}
	refs, err := repo.ListRecent(ctx, a.Ref.Series, a.Snapshot.Volume)
	earlier := slices.DeleteFunc(refs[:max(slices.Index(refs, a.Ref), 0)], func(f repository.Ref) bool { return !f.Scheduled() })
	if err == nil && len(earlier) > 0 {
		err = repo.Reread(ctx, m, earlier[len(earlier)-1].Begun(), a.Ref.Begun())
	}
	if errors.Is(err, backend.ErrChecksum) {
		return fmt.Errorf("%w: the next backup sends that data again, and `backup verify` names the backups that lack it", err)
	} else if err != nil {
		return fmt.Errorf("the backup is complete, but its older data could not be checked: %w", err)
	}
	return nil
}

func (s *Service) write(ctx context.Context, repo *repository.Repository, a backupArgs, run *task.Run, at repository.WritePoint) (_ *repository.Manifest, whyAllRead string, _ error) {
	from, err := openSource(ctx, s.gw, a.Snapshot)
	if err != nil {
		return nil, "", err
	}
	defer from.close()
	m, err := repo.Write(ctx, a.Ref, a.Snapshot, from, run, at)
	if errors.Is(err, backend.ErrStaleEpoch) { // nobody takes a snapshot over, so waiting does not help
		err = fmt.Errorf("%w: the data of a snapshot is gone, though a restored MDS may still list it: remove it with `volume snapshot rm` (%v)", backend.ErrNotFound, err)
	}
	return m, from.whyAllRead, err
}

// removeOldBases removes the snapshots that earlier backups to the same backup place have made.
func (s *Service) removeOldBases(ctx context.Context, a backupArgs) error {
	all, err := s.gw.History(ctx, a.Snapshot.Volume)
	newest := slices.IndexFunc(all, func(v backend.VolumeInfo) bool { return v.ID == a.Snapshot.ID })
	for _, v := range all[:max(newest, 0)] {
		_, taken, _ := strings.Cut(v.Name, "@"+a.To.snapshotPrefix())
		if _, notOurs := time.Parse(baseLayout, taken); notOurs == nil {
			err = errors.Join(err, s.removeSnapshot(ctx, v.Name))
		}
	}
	return err
}

func (s *Service) removeSnapshot(ctx context.Context, name string) error {
	return whenClosed(ctx, func() (backend.VolumeInfo, error) { return s.gw.RemoveSnapshot(ctx, name) })
}

// undoBackup removes the snapshot and the packs of a failed or cancelled backup. It never removes a manifest: that
// backup is complete, and may be the only one that has not expired.
func (s *Service) undoBackup(ctx context.Context, run *task.Run) (err error) {
	var a backupArgs
	var at repository.WritePoint
	if err := run.Load(&a, &at); err != nil {
		return err
	}
	if a.Own {
		err = s.removeSnapshot(ctx, a.Snapshot.Volume+"@"+a.Snapshot.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, undoTimeout)
	defer cancel()
	if err := s.pruneUnfinished(ctx, a, at, run.ID()); err != nil {
		s.log.Warn("the data of an unfinished backup stays until `backup prune`", "place", a.To.URL, "error", err)
	}
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

func (s *Service) pruneUnfinished(ctx context.Context, a backupArgs, at repository.WritePoint, self string) error {
	if at.MayCommit(a.Snapshot) {
		return errors.New("its manifest may still arrive, and would then need that data")
	}
	repo, err := s.open(ctx, a.To, false)
	if err != nil {
		return err
	}
	defer repo.Close()
	p := &pruner{tasks: s.tasks, repo: repo, self: self, only: []string{a.Ref.Series}}
	_, err = p.prune(ctx, a.Ref.Series)
	return err
}

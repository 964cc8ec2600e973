package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvefit"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/task"
)

type restoreArgs struct {
	From        Target         `json:"from"`
	Ref         repository.Ref `json:"ref"`
	Volume      string         `json:"volume"`
	SkipDamaged bool           `json:"skip_damaged,omitempty"`
	Pool        string         `json:"pool,omitempty"`
	Encrypt     bool           `json:"encrypt,omitempty"`
	Plaintext   bool           `json:"plaintext,omitempty"`
	// Tenant is that of Volume, or "".
	Tenant string `json:"tenant,omitempty"`
}

// partialName returns the name that the volume has until the restore is complete. It is in no directory, so that the
// rules that let NBD clients use a directory do not cover it. The exception is a tenant's, whose quota must count it.
func partialName(run *task.Run) string {
	var a restoreArgs
	_ = run.Load(&a, nil) // The task has reported a failure of this already.
	return path.Join(a.Tenant, backend.PartialRestore+run.ID())
}

var errPartial = fmt.Errorf("%w: a restore is filling it: wait for that, or restore with --lazy", backend.ErrBusy)

// Restore starts a task that copies a backup into a new volume. It returns ErrNotFound for an unknown backup, and
// ErrExists if the name is taken.
func (s *Service) Restore(ctx context.Context, from Target, backup, volume string, skipDamaged bool) (t task.Task, err error) {
	return s.RestoreWith(ctx, from, backup, volume, RestoreOptions{SkipDamaged: skipDamaged})
}

// RestoreOptions are those of RestoreWith.
type RestoreOptions struct {
	// Pool is that of the new volume, "" for the default pool. A backup names none, so that any cluster can restore it.
	Pool              string
	SkipDamaged, Lazy bool
	// Encrypt encrypts the volume although the one in the backup was plain. Plaintext allows the reverse.
	Encrypt, Plaintext bool
}

// specOf describes the volume that a backup is restored as, and checks that it can be encrypted if it must.
func (s *Service) specOf(ctx context.Context, name string, like repository.Snapshot, o RestoreOptions) (backend.VolumeSpec, error) {
	spec := backend.VolumeSpec{Name: name, Size: like.Size, Geometry: like.Geometry, Pool: o.Pool, Encrypt: o.Encrypt}
	if !like.Encrypted || o.Plaintext {
		return spec, nil
	}
	spec.Encrypt = true
	if err := s.gw.CheckSpec(ctx, spec); err != nil {
		return spec, fmt.Errorf("%s was encrypted, so the restored volume must be too, unless you pass --plaintext: %w", like.Volume, err)
	}
	return spec, nil
}

// RestoreWith is Restore with all options.
func (s *Service) RestoreWith(ctx context.Context, from Target, backup, volume string, o RestoreOptions) (t task.Task, err error) {
	if err := s.gw.CheckSpec(ctx, backend.VolumeSpec{Pool: o.Pool, Encrypt: o.Encrypt}); err != nil {
		return task.Task{}, err
	}
	onCurveBS := s.gw.CurveBS() != nil
	if o.Lazy && onCurveBS {
		return t, fmt.Errorf("%w: volumes on CurveBS cannot read from a backup: leave --lazy out", backend.ErrNotSupported)
	} else if o.Lazy {
		return s.restoreLazily(ctx, from, backup, volume, o)
	}
	a := restoreArgs{From: from, Volume: strings.TrimPrefix(volume, "/"), SkipDamaged: o.SkipDamaged, Pool: o.Pool, Encrypt: o.Encrypt, Plaintext: o.Plaintext}
	if err := s.checkNameFree(ctx, a.Volume); err != nil {
		return t, err
	}
	if tenant, err := s.gw.Tenant(ctx, backend.TopDirectory(volume)); err == nil { // Otherwise the final rename checks the quota.
		a.Tenant = tenant.Name
	}
	repo, err := s.reach(ctx, &a.From, false)
	if err != nil {
		return t, err
	}
	defer repo.Close()
	if a.Ref, err = s.findToRestore(ctx, repo, a.From, backup); err != nil {
		return t, err
	}
	return s.tasks.Start(ctx, task.Spec{
		Kind: kindRestore, Subject: backup + " as " + a.Volume, Resource: "name " + a.Volume, Needs: a.Ref.ID, Args: a, Local: a.From.IsDir(),
	})
}

// checkNameFree checks now for a collision that would make the rename fail after hours of copying.
func (s *Service) checkNameFree(ctx context.Context, name string) error {
	if _, _, is := backend.SplitSnapshot(name); is {
		return fmt.Errorf("%w: %q names a snapshot: a backup is restored as a new volume", backend.ErrInvalid, name)
	}
	collision := func(v backend.VolumeInfo) error {
		return fmt.Errorf("%w: the name %s collides with the volume %s: a backup is restored under a new name", backend.ErrExists, name, v.Name)
	}
	for at, more := name, true; more; at, more = path.Dir(at), strings.LastIndex(at, "/") > 0 {
		if v, err := s.gw.Volume(ctx, at); !errors.Is(err, backend.ErrNotFound) {
			return cmp.Or(err, collision(v))
		}
	}
	below, err := s.gw.Volumes(ctx, name)
	switch {
	case len(below) > 0:
		return collision(below[0])
	case errors.Is(err, backend.ErrNotFound):
		return nil
	}
	return err
}

func (s *Service) runRestore(ctx context.Context, run *task.Run) (any, error) {
	var a restoreArgs
	var at repository.RestorePoint
	if err := run.Load(&a, &at); err != nil {
		return nil, err
	}
	repo, m, err := origin{a.From, a.Ref}.open(ctx)
	if err != nil {
		return nil, a.From.orEarlier(ctx, err)
	}
	defer repo.Close()
	switch v, err := s.gw.Volume(ctx, a.Volume); {
	case err == nil && v.ID == at.Volume: // the last gateway has died after the rename
		return restored(m.Name(), v.Size, a.Volume, at.Skipped), nil
	case err != nil && !errors.Is(err, backend.ErrNotFound):
		return nil, err
	}
	if err := s.makePartial(ctx, run, m.Snapshot, RestoreOptions{Pool: a.Pool, Encrypt: a.Encrypt, Plaintext: a.Plaintext}, &at); err != nil {
		return nil, err
	}
	to, err := s.gw.OpenAlone(ctx, partialName(run), errPartial)
	if err != nil {
		return nil, err
	}
	size, journal := to.Info().Size, restoreJournal{run, s.gw, to}
	var sink repository.Sink = to
	if s.gw.Traits().DirtyHoles {
		sink = repository.DirtySink{Sink: to}
	}
	if err = journal.Save(ctx, at); err == nil {
		at.Skipped, err = repo.Restore(ctx, m, sink, a.SkipDamaged, journal, at)
		err = a.From.orEarlier(ctx, err)
	}
	to.Release()
	if err == nil {
		err = whenClosed(ctx, func() (backend.VolumeInfo, error) { return s.gw.RenameVolume(ctx, partialName(run), a.Volume) })
	}
	return restored(m.Name(), size, a.Volume, at.Skipped), err
}

// restoreJournal adds to each checkpoint the epoch that the volume has through the task's own open.
type restoreJournal struct {
	*task.Run
	gw *gateway.Gateway
	to *gateway.Handle
}

func (j restoreJournal) Save(ctx context.Context, checkpoint any) error {
	at := checkpoint.(repository.RestorePoint)
	at.Epoch = j.to.Epoch()
	if j.gw.CurveBS() != nil { // there the epoch also rises while the volume is open
		v, err := j.gw.Volume(ctx, partialName(j.Run))
		if err = cmp.Or(err, j.to.ProveOwner(ctx)); err != nil {
			return err
		}
		at.Epoch = v.Epoch
	}
	return j.Run.Save(ctx, at)
}

// makePartial creates the volume, or checks that it is still the one of the checkpoint.
func (s *Service) makePartial(ctx context.Context, run *task.Run, like repository.Snapshot, o RestoreOptions, at *repository.RestorePoint) error {
	if err := run.Save(ctx, at); err != nil { // only the task's owner may create it
		return err
	}
	v, err := s.gw.Volume(ctx, partialName(run))
	if at.Volume == 0 && errors.Is(err, backend.ErrNotFound) {
		v, err = s.createLike(ctx, partialName(run), like, o)
	}
	if err != nil {
		return err
	}
	if usedByOthers(v, *at) {
		return fmt.Errorf("somebody else may have written to %s, so it stays as it is: remove it if nobody needs it, and restore again", v.Name)
	}
	at.Volume, at.Epoch = v.ID, 0 // the next open is the task's own
	return run.Save(ctx, at)
}

// createLike creates the volume that comes closest to the one in a backup.
func (s *Service) createLike(ctx context.Context, name string, like repository.Snapshot, o RestoreOptions) (backend.VolumeInfo, error) {
	spec, err := s.specOf(ctx, name, like, o)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	if s.gw.CurveBS() == nil {
		return s.gw.CreateVolume(ctx, spec)
	}
	spec.Geometry = curvefit.Geometry(spec.Geometry)
	return curvefit.Create(ctx, s.gw, spec)
}

// usedByOthers reports whether somebody else may have written to the incomplete volume. It must then be neither
// overwritten nor removed.
func usedByOthers(v backend.VolumeInfo, at repository.RestorePoint) bool {
	return v.Restored || at.Volume != 0 && at.Volume != v.ID || at.Epoch != 0 && at.Epoch != v.Epoch
}

func restored(backup string, size int64, volume string, skipped repository.Damage) api.Restored {
	r := api.Restored{Backup: backup, Volume: volume, SizeBytes: size, SkippedBytes: skipped.Bytes, Skipped: []api.SkippedRange{}}
	for _, one := range skipped.Ranges {
		r.Skipped = append(r.Skipped, api.SkippedRange(one))
	}
	return r
}

func (s *Service) undoRestore(ctx context.Context, run *task.Run) error {
	var at repository.RestorePoint
	if err := run.Load(&restoreArgs{}, &at); err != nil {
		return err
	}
	switch v, err := s.gw.Volume(ctx, partialName(run)); {
	case errors.Is(err, backend.ErrNotFound):
		return nil
	case err != nil:
		return retryIfTemporary(err)
	case usedByOthers(v, at):
		return fmt.Errorf("volume %s stays, as somebody else may have written to it", v.Name)
	}
	at.Epoch = 0
	_ = run.Save(ctx, at) // a full disk refuses this, and then the removal matters all the more
	// This ends the lease that the gateway had before a crash.
	if h, err := s.gw.Open(ctx, partialName(run)); err == nil {
		h.Release()
	}
	return retryIfTemporary(whenClosed(ctx, func() (backend.VolumeInfo, error) {
		v, err := s.gw.RemoveVolume(ctx, partialName(run), true)
		if errors.Is(err, backend.ErrDenied) { // on CurveBS only root may purge
			return s.gw.RemoveVolume(ctx, partialName(run), false)
		}
		return v, err
	}))
}

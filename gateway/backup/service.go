// Package backup makes backups of a gateway's volumes, and restores them. Package repository has the format.
//
// A method that returns a task checks first what it can: names, credentials and the key. The task then
// waits for a store that is away, for as long as it takes. If it fails or is cancelled, it removes what it
// has made. A backup is listed, and a restored volume has its name, only when it is complete and durable.
// The exception is a lazy restore.
//
// Credentials and keys are in the records of targets, of unfinished tasks, and of volumes that read from a
// backup. No method returns them.
package backup

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// The kinds of tasks.
const (
	kindBackup      = "backup"
	kindRestore     = "restore"
	kindLazyRestore = "lazy-restore"
	kindVerify      = "verify"
	kindPrune       = "prune"
)

// Service is a gateway's access to backups. Methods may be called concurrently.
type Service struct {
	gw       *gateway.Gateway
	meta     backend.Meta
	tasks    *task.Runner
	log      *slog.Logger
	inUse    backupLocks
	cleanups cleanups
	near     nearLimits
	watch    watch
	// damage has the last result of findDamage. changed makes WatchDamage look again.
	damage  atomic.Pointer[[]backend.Trouble]
	changed chan struct{}
	// allRecorded is set once a listing has shown that every volume that reads from a backup has its record.
	allRecorded atomic.Bool
	onExpiry    func(volume string, taken time.Time)
}

// OnExpiry sets a function that is called for each backup that retention removes. Call it before tasks run.
func (s *Service) OnExpiry(tell func(volume string, taken time.Time)) { s.onExpiry = tell }

// New registers its kinds of work with tasks, which must not serve yet.
func New(gw *gateway.Gateway, meta backend.Meta, tasks *task.Runner, log *slog.Logger) *Service {
	s := &Service{gw: gw, meta: meta, tasks: tasks, log: log, changed: make(chan struct{}, 1), inUse: backupLocks{users: map[string]int{}}, cleanups: cleanups{places: map[string]*cleanup{}}}
	watched := s.watch.watched
	tasks.Register(kindBackup, task.Kind{Run: watched(retried(s.runBackup)), Undo: s.undoBackup, Queue: queueOf(func(a backupArgs) Target { return a.To })})
	tasks.Register(kindRestore, task.Kind{Run: watched(retried(s.runRestore)), Undo: s.undoRestore, Queue: queueOf(func(a restoreArgs) Target { return a.From })})
	tasks.Register(kindLazyRestore, task.Kind{Run: watched(retried(s.runLazyRestore)), Portable: true, MixedQueue: true, Queue: func(json.RawMessage) string { return kindLazyRestore }})
	tasks.Register(kindVerify, task.Kind{Run: watched(s.runVerify), Queue: queueOf(func(a verifyArgs) Target { return a.In })})
	tasks.Register(kindPrune, task.Kind{Run: watched(s.runPrune), Queue: queueOf(func(a pruneArgs) Target { return a.In })})
	gw.WatchLimits(s.near.warnings)
	return s
}

// queueOf gives each backup place a queue of its own, so that a hung one does not delay the others.
func queueOf[Args any](place func(Args) Target) func(json.RawMessage) string {
	return func(encoded json.RawMessage) string {
		var a Args
		_ = json.Unmarshal(encoded, &a) // the task will report it
		return place(a).snapshotPrefix()
	}
}

type work = func(context.Context, *task.Run) (any, error)

func retried(do work) work {
	return func(ctx context.Context, run *task.Run) (any, error) {
		result, err := do(ctx, run)
		return result, retryIfTemporary(err)
	}
}

// retryIfTemporary marks temporary errors for a retry. So a task waits for the lease of a dead gateway to expire, and survives a
// gateway that closes its volumes.
func retryIfTemporary(err error) error {
	for _, passing := range []error{backend.ErrBusy, backend.ErrClosed, backend.ErrStaleEpoch, backend.ErrNotLeader, backend.ErrOutcomeUnknown} {
		if errors.Is(err, passing) {
			return task.Again(err)
		}
	}
	return err
}

// whenClosed repeats a call for a few seconds while it returns ErrBusy, because an interrupted request may still hold
// the volume open.
func whenClosed(ctx context.Context, call func() (backend.VolumeInfo, error)) error {
	backoff := timing.Backoff{First: time.Millisecond, Last: time.Minute}
	for n := 0; ; n++ {
		_, err := call()
		wait := backoff.At(n)
		if !errors.Is(err, backend.ErrBusy) || wait > 2*time.Second || !waits.Sleep(ctx, wait) {
			return err
		}
	}
}

// find resolves the name of a backup.
func (s *Service) find(ctx context.Context, repo *repository.Repository, name string) (repository.Ref, error) {
	cluster, err := s.meta.ClusterID(ctx)
	if err != nil {
		return repository.Ref{}, err
	}
	return repo.Find(ctx, cluster, name)
}

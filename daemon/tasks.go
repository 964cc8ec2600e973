package daemon

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/schedule"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/lazyimport"
	"github.com/opencurve/curve-nbd/nbd/mirror"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/store"
)

// tasks is the background work of a gateway: flattening, rollbacks, lazy imports, mirrors, backups and their schedules.
type tasks struct {
	runner  *task.Runner
	volumes *volumetask.Service
	sources *lazyimport.Sources
	imports *lazyimport.Service
	backups *backup.Service
	// prepared publishes backups for placeTroubles, which may be called before and during prepare.
	prepared  atomic.Pointer[backup.Service]
	schedules atomic.Pointer[schedule.Scheduler] // metrics may ask for troubles before prepare
	mirrors   atomic.Pointer[mirror.Service]
	// clockSet is closed when schedules may go by the clock.
	clockSet chan struct{}
}

// prepare makes the runner, with all kinds of work.
func (t *tasks) prepare(gw *gateway.Gateway, meta backend.Meta, c store.Config, host, group string, now func() time.Time, audit scheduleLog, log *slog.Logger) {
	o := task.Options{Owner: cmp.Or(c.Owner, "this gateway"), Host: host, Group: group, ReadOnly: c.ReadOnly, Logger: log}
	t.runner = task.New(meta, o)
	t.volumes = volumetask.New(gw, t.runner)
	t.imports = lazyimport.New(gw, t.sources, t.runner)
	t.imports.Unpin = admin.Unpin
	t.backups = backup.New(gw, meta, t.runner, log)
	t.backups.OnExpiry(func(volume string, taken time.Time) {
		audit.note(nil, "backup rm", volume, "expired, taken at "+taken.Format(time.RFC3339))
	})
	t.prepared.Store(t.backups)
	t.schedules.Store(schedule.New(schedule.Options{
		Meta: meta, Snapshots: scheduledSnapshots{gw, t.volumes, audit}, Backups: scheduledBackups{t.backups, audit},
		Host: host, Group: group, Now: now, Logger: log, TaskErrors: t.backups.TaskErrors,
	}))
}

func (t *tasks) troubles() []backend.Trouble {
	if schedules := t.schedules.Load(); schedules != nil {
		return schedules.Troubles()
	}
	return nil
}

// placeTroubles lists what is wrong with backups and their places.
func (t *tasks) placeTroubles() []backend.Trouble {
	if backups := t.prepared.Load(); backups != nil {
		return backups.Troubles()
	}
	return nil
}

// start runs tasks, and schedules unless the gateway is read-only, until stop.
func (t *tasks) start(readOnly bool) (stop func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { t.runner.Serve(ctx) })
	serving.Go(func() { t.mirrors.Load().Serve(ctx) })
	serving.Go(func() { t.backups.WatchDamage(ctx) })
	if !readOnly {
		serving.Go(func() { t.backups.Serve(ctx) })
		serving.Go(func() {
			select {
			case <-t.clockSet:
				t.schedules.Load().Serve(ctx)
			case <-ctx.Done():
			}
		})
	}
	return func(deadline context.Context) error {
		cancel()
		// A backup directory may hang. Do not wait for it beyond the deadline, since the volumes must still be flushed.
		return waits.Call(deadline, nil, func() error { serving.Wait(); return nil })
	}
}

func (t *tasks) wake() {
	t.runner.Wake()
	t.backups.Wake()
	t.mirrors.Load().Wake()
	t.schedules.Load().Wake()
}

// usersSnapshots is the gateway as commands see it. It protects the snapshots that users make from the retention of
// schedules.
type usersSnapshots struct {
	*gateway.Gateway
	schedules *schedule.Scheduler
	tasks     *volumetask.Service
}

func (u usersSnapshots) CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	for _, name := range names {
		if err := u.schedules.Spare(ctx, name); err != nil {
			return nil, err
		}
	}
	return u.tasks.CreateSnapshots(ctx, names)
}

// watchedMeta calls changed when a poll finds that any record has changed. The poll for the NBD access rules goes
// through it, so tasks and schedules need no poll of their own.
type watchedMeta struct {
	backend.Meta
	changed func()
}

func (m watchedMeta) RecordsSince(ctx context.Context, prefix string, cursor backend.RecordCursor) (backend.RecordDelta, error) {
	delta, err := records.FeedOf(m.Meta).RecordsSince(ctx, prefix, cursor)
	if err == nil && delta.Next != cursor {
		m.changed()
	}
	return delta, err
}

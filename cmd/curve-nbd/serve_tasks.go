package main

import (
	"cmp"
	"context"
	"os"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/schedule"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
)

// prepareTasks makes the runner, with all kinds of work.
func (d *frontEnds) prepareTasks() {
	o := task.Options{Owner: cmp.Or(d.opts.gateway.Owner, "this gateway"), ReadOnly: d.opts.gateway.ReadOnly, Logger: d.log}
	if _, shared := ownCluster(d.store); shared { // a data directory takes its tasks along to another machine
		o.Host, _ = os.Hostname()
	}
	d.tasks = task.New(d.store.Meta(), o)
	d.volumeTasks = volumetask.New(d.gw, d.tasks)
	d.backups = backup.New(d.gw, d.store.Meta(), d.tasks, d.log)
	d.schedules.Store(schedule.New(schedule.Options{
		Meta: d.store.Meta(), Snapshots: d.gw, Backups: d.backups, Host: o.Host, Logger: d.log, TaskErrors: d.tasks.Errors,
	}))
}

// troubles are those that the gateway cannot see by itself. Metrics may ask before there is a scheduler.
func (d *frontEnds) troubles() []backend.Trouble {
	all := d.certificateTroubles()
	if curve, ok := d.store.(*curveStore); ok {
		all = append(all, curve.Troubles()...)
	}
	if schedules := d.schedules.Load(); schedules != nil {
		all = append(all, schedules.Troubles()...)
	}
	return all
}

// startTasks needs the control socket: it shows that no other gateway has this one's name.
func (d *frontEnds) startTasks() {
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { d.tasks.Serve(ctx) })
	if !d.opts.gateway.ReadOnly {
		serving.Go(func() { d.schedules.Load().Serve(ctx) })
	}
	d.running.push("tasks", closeTimeout, func(deadline context.Context) error {
		stop()
		stopped := make(chan struct{})
		go func() { serving.Wait(); close(stopped) }()
		select {
		case <-stopped:
			return nil
		case <-deadline.Done(): // a directory of backups may hang, and the volumes still need their flush
			return deadline.Err()
		}
	})
}

func (d *frontEnds) recordsChanged() {
	d.tasks.Wake()
	d.schedules.Load().Wake()
}

// watchedMeta tells when a poll finds that any record has changed. So tasks need no poll of their own.
type watchedMeta struct {
	backend.Meta
	changed func()
}

func (m watchedMeta) RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error) {
	records, next, err := m.Meta.RecordChanges(ctx, prefix, mark)
	if err == nil && next != mark {
		m.changed()
	}
	return records, next, err
}

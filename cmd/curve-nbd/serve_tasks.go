package main

import (
	"cmp"
	"context"
	"os"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
)

// prepareTasks makes the runner, with all kinds of work.
func (d *frontEnds) prepareTasks() {
	o := task.Options{Owner: cmp.Or(d.opts.gateway.Owner, "this gateway"), ReadOnly: d.opts.gateway.ReadOnly, Logger: d.log}
	if _, shared := d.store.(*clusterStore); shared { // a data directory takes its tasks along to another machine
		o.Host, _ = os.Hostname()
	}
	d.tasks = task.New(d.store.Meta(), o)
	d.volumeTasks = volumetask.New(d.gw, d.tasks)
}

// startTasks needs the control socket: it shows that no other gateway has this one's name.
func (d *frontEnds) startTasks() {
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { d.tasks.Serve(ctx) })
	d.running.push("tasks", closeTimeout, func(context.Context) error {
		stop()
		serving.Wait()
		return nil
	})
}

func (d *frontEnds) recordsChanged() {
	d.tasks.Wake()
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

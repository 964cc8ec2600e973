package monitor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/health"
)

// tenantView answers a view with only what belongs to a tenant. A view that it does not know is refused.
func (m *Monitor) tenantView(ctx context.Context, t backend.Tenant, name string, q query) (any, error) {
	own := t.Name + "/"
	if q.directory == "" {
		q.directory = own
	}
	if !strings.HasPrefix(q.directory, own) || q.volume != "" && backend.TopDirectory(q.volume) != t.Name {
		return nil, backend.NotOfTenant(t.Name)
	}
	switch name {
	case "overview":
		return m.tenantOverview(ctx, t)
	case "tenants", "df":
		list, err := m.describeTenants(ctx, own, []backend.Tenant{t})
		if name == "df" {
			return spaceOfTenant(list), err
		}
		return list, err
	case "promised": // The quota takes the place of the warning about the pool.
		return Space{}, nil
	case "iostat":
		l, err := m.loads.answer(ctx, false)
		return l.IOStat.of(t.Name), err
	case "history":
		if q.volume == "" {
			return []Sample{}, nil
		}
		return m.history(ctx, q), nil
	case "volumes":
		page, err := m.volumes(ctx, q)
		for i := range page.Volumes {
			hideOthers(t.Name, &page.Volumes[i].Volume)
		}
		return page, err
	case "recycled":
		list, err := m.recycledVolumes(ctx, q)
		for i := range list.Items {
			hideOthers(t.Name, &list.Items[i].Volume)
			list.Items[i].RemovedBy = ""
		}
		return list, err
	case "snapshots":
		c, err := m.catalog.answer(ctx, false)
		list := api.VolumesOf(c.snapshots[q.volume])
		for i := range list {
			hideOthers(t.Name, &list[i])
		}
		return list, err
	case "attachments":
		if q.volume != "" {
			return m.attachments(ctx, q.volume)
		}
		all, err := m.attached.answer(ctx, false)
		all.Clients = keep(all.Clients, func(a Attachment) bool { return backend.TopDirectory(a.Volume) == t.Name })
		return all, err
	case "clients":
		return m.clients(ctx, q)
	case "directories":
		return m.directories(ctx, q)
	case "schedules":
		return m.scheduleList(ctx, q)
	case "mirrors": // A mirror may have the volumes of several tenants.
		return listView[api.Mirror]{Items: []api.Mirror{}}, nil
	case "tasks":
		all, err := m.tasks.answer(ctx, false)
		started, listErr := m.Tasks(ctx)
		started = keep(started, func(one task.Task) bool { return one.IsVisible(ctx) })
		return keep(all, func(v taskView) bool {
			return slices.ContainsFunc(started, func(one task.Task) bool { return one.ID == v.ID })
		}), cmp.Or(err, listErr)
	case "backup-targets", "backups":
		targets := []api.BackupTarget{}
		if target, none := backup.TargetOf(t, t.BackupTo); none == nil {
			targets = append(targets, api.BackupTarget{Name: target})
		}
		if name == "backups" {
			return m.backupsIn(ctx, targets, q)
		}
		return targets, nil
	case "events":
		log, err := m.events.answer(ctx, false)
		return log.Of(t.Name).Find(q.eventFilter()), err
	}
	return nil, fmt.Errorf("%w: a tenant sees only its own volumes, tasks, backups and events, not the view %.40q", backend.ErrDenied, name)
}

// keep returns a new list, so that a cached one stays as it is.
func keep[T any](all []T, wanted func(T) bool) []T {
	return slices.DeleteFunc(append([]T{}, all...), func(one T) bool { return !wanted(one) })
}

func hideOthers(tenant string, v *api.Volume) {
	v.Mirror = nil
	if backend.TopDirectory(v.Source) != tenant {
		v.Source = ""
	}
}

func spaceOfTenant(own []Tenant) Space {
	return Space{Fill: Fill{PromisedBytes: own[0].PromisedBytes, History: []Usage{}}, Tenants: own}
}

// of returns the load of a tenant's volumes.
func (all IOStat) of(tenant string) IOStat {
	own := IOStat{At: all.At, Partial: all.Partial, Gateways: []NamedLoad{}}
	own.Volumes = keep(all.Volumes, func(v NamedLoad) bool { return backend.TopDirectory(v.Name) == tenant })
	for _, v := range own.Volumes {
		t := own.Total
		own.Total = Load{
			t.ReadIOPS + v.ReadIOPS, t.WriteIOPS + v.WriteIOPS, t.ReadBytes + v.ReadBytes, t.WriteBytes + v.WriteBytes,
			max(t.P99, v.P99), max(t.Slowest, v.Slowest), t.Queue + v.Queue,
		}
	}
	return own
}

// tenantOverview has only the problems that affect the tenant, without their texts, which may name other tenants.
func (m *Monitor) tenantOverview(ctx context.Context, t backend.Tenant) (Overview, error) {
	list, err := m.describeTenants(ctx, t.Name+"/", []backend.Tenant{t})
	found := m.find(ctx, query{stallAfter: health.StallAfter})
	load := found.load.IOStat.of(t.Name)
	o := Overview{
		Tenant: t.Name, Problems: []problem.Problem{}, Warnings: []string{}, Backend: m.backend(), Version: m.Version,
		Volumes: int(list[0].Volumes), Total: load.Total, Busiest: load.Volumes[:min(len(load.Volumes), maxBusiest)], Space: spaceOfTenant(list),
	}
	for _, p := range found.problems {
		subject, affects := subjectFor(t, p)
		if affects && !slices.ContainsFunc(o.Problems, func(known problem.Problem) bool { return known.Kind == p.Kind && known.Subject == subject }) {
			own := problem.New(p.Kind, subject, "%s has the problem %s", subject.Name, p.Kind)
			own.Severity, own.Since = p.Severity, p.Since
			o.Problems = append(o.Problems, own.Explained("", "ask an admin, unless `curve-nbd task list` or `volume schedule list` shows the cause"))
		}
	}
	o.summarize(0)
	return o, err
}

// subjectFor returns what a tenant is told that a problem is about, and whether it affects the tenant.
func subjectFor(t backend.Tenant, p problem.Problem) (problem.Subject, bool) {
	switch {
	case p.Subject.Type == problem.Volume:
		return problem.Volume.Named(p.Subject.Name), backend.TopDirectory(p.Subject.Name) == t.Name
	case backup.IsPlaceOf(t.Name, p.Subject):
		return problem.BackupPlace.Named(t.BackupTo), t.BackupTo != ""
	}
	return problem.Cluster.Named("the storage"), p.Severity == problem.Outage || p.Kind == problem.DiskFull || p.Kind == problem.StorageFull
}

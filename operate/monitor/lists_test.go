package monitor

import (
	"context"
	"fmt"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/roster"
)

func (r *rig) remove(name string) backend.VolumeInfo {
	r.t.Helper()
	v, err := r.Gateway.RemoveVolume(r.t.Context(), name, false)
	must(r.t, err)
	return v
}

func (r *rig) want(got any, want string) {
	r.t.Helper()
	if fmt.Sprint(got) != want {
		r.t.Errorf("got %v, want %s", got, want)
	}
}

func each[T any](all []T, describe func(T) any) (described []any) {
	for _, one := range all {
		described = append(described, describe(one))
	}
	return described
}

func TestNewVolumeInheritsNoFiguresWithAName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, onDisk(t))
		r.create("v", gib)
		h, err := r.Gateway.Open(t.Context(), "v")
		must(t, err)
		must(t, h.Write(t.Context(), fmt.Appendf(nil, "%4096d", 1), 0))
		view[volumePage](r, "volumes", "")
		time.Sleep(5 * time.Second)
		h.Release()
		if v := view[volumePage](r, "volumes", "").Volumes[0]; *v.AllocatedBytes == 0 || *v.AllocatedAgeSeconds != 5 {
			t.Errorf("%d bytes, measured %d s ago", *v.AllocatedBytes, *v.AllocatedAgeSeconds)
		}
		time.Sleep(10 * time.Second)
		old := r.remove("v")
		r.create("v", gib)
		if v := view[volumePage](r, "volumes", "fresh").Volumes[0]; v.AllocatedBytes != nil {
			t.Errorf("the new volume takes %d bytes", *v.AllocatedBytes)
		}
		if bytes, err := r.usageOf(t.Context(), &old); err == nil {
			t.Errorf("the old volume takes %d bytes", bytes)
		}
		r.want(view[[]Sample](r, "history", "volume=v"), "[]")
	})
}

func TestReadersOfSnapshotsAreClientsOfTheVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, onDisk(t))
		r.create("db", gib)
		r.create("db2", gib)
		r.attached.load = func(context.Context) (Attachments, error) {
			return Attachments{Clients: []Attachment{{Volume: "db"}, {Volume: "db2"}, {Volume: "db@s"}}}, nil
		}
		_, err := r.Rates.Local.ReportLoad(t.Context(), &pb.LoadReport{Owner: []byte("gw2"), Volumes: []*pb.LoadReport_Volume{{Name: []byte("db@s"), Clients: 2}}})
		must(t, err)
		r.want(view[volumePage](r, "volumes", "volume=db").Volumes[0].Clients, "2")
		r.want(each(view[clientsView](r, "clients", "volume=db").Items, func(a Attachment) any { return a.Volume }), "[db db@s]")
	})
}

func TestRecycleBinSaysWhoRemovedAVolumeAndWhenItIsOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.create("a", gib)
		r.Events.Add(events.Event{Source: events.Person, Who: "alice", Action: events.VolumeRemoved, Subject: "a", VolumeID: r.remove("a").ID})
		time.Sleep(time.Second)
		r.create("b", gib)
		r.remove("b")
		r.create("b", gib)
		describe := func(v recycledView) any { return []any{v.Name, v.RemovedBy, v.NameTaken} }
		r.want(each(view[listView[recycledView]](r, "recycled", "").Items, describe), "[[b  true] [a alice false]]")
		r.want(each(view[listView[recycledView]](r, "recycled", "search=A+").Items, describe), "[[a alice false]]")
		r.recycled.load = func(context.Context) ([]backend.VolumeInfo, error) { return nil, backend.ErrUnreachable }
		time.Sleep(time.Minute)
		if list := view[listView[recycledView]](r, "recycled", "offset=1"); list.Total != 2 || len(list.Items) != 1 || list.StaleSeconds != 60 {
			t.Errorf("%+v", list)
		}
	})
}

func TestTotalsOfDirectoriesAndWhatProtectsVolumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		states := map[string]api.Mirror{"1": {State: "ok"}, "2": {State: "copying"}, "3": {State: "behind"}, "4": {State: "ok", Error: "no way back"}}
		r := newRig(t, func(o *Options) { o.Mirror = func(id string) *api.Mirror { return new(states[id]) } })
		c := catalog{volumes: []backend.VolumeInfo{
			{ID: 1, Name: "a/b/x", Size: 1}, {ID: 2, Name: "a/y", Size: 2}, {ID: 3, Name: "ab", Size: 4},
			{ID: 4, Name: "m/1", Mirror: "1"}, {ID: 5, Name: "m/2", Mirror: "2"}, {ID: 6, Name: "m/3", Mirror: "3"}, {ID: 7, Name: "m/4", Mirror: "4"}, {ID: 8, Name: "m/5", Mirror: "4"},
		}}
		r.catalog.load = func(context.Context) (catalog, error) { return c, nil }
		r.schedules.load = func(context.Context) (schedulesByVolume, error) { return nil, backend.ErrUnreachable }
		if _, err := r.View(t.Context(), "volumes", url.Values{"unprotected": {""}}); err == nil {
			t.Error("volumes whose schedules are unknown pass for unprotected")
		}
		if v, d := view[volumePage](r, "volumes", "").Volumes[0], view[listView[directoryView]](r, "directories", "").Items[0]; v.Schedules != nil || d.Unprotected != nil {
			t.Errorf("unknown schedules pass for none: %+v, %+v", v, d)
		}
		time.Sleep(time.Second)
		r.schedules.load = func(context.Context) (schedulesByVolume, error) {
			return schedulesByVolume{2: {{Volume: "a/y"}, {Volume: "a/y", Target: "nas", Error: "full"}}, 99: {{Volume: "ab"}}}, nil
		}
		name := func(v volumeView) any { return v.Name }
		r.want(each(view[volumePage](r, "volumes", "unprotected").Volumes, name), "[a/b/x ab]")
		r.want(each(view[volumePage](r, "volumes", "directory=a").Volumes, name), "[a/b/x a/y]")
		r.want(each(view[listView[directoryView]](r, "directories", "").Items, func(d directoryView) any { return []any{d.Name, d.Volumes, d.SizeBytes, *d.Unprotected, d.Measured} }),
			"[[ 8 7 2 0] [a 2 3 1 0] [a/b 1 1 1 0] [m 5 0 0 0]]")
		r.want(each(view[listView[api.Schedule]](r, "schedules", "volume=a/y").Items, func(s api.Schedule) any { return s.Error }), "[full ]")
		r.want(each(view[listView[api.Mirror]](r, "mirrors", "").Items, func(m api.Mirror) any { return m.State + m.Error }), "[okno way back behind copying ok]")
	})
}

func TestSilentBackupTargetHoldsUpNoViewAndHasOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.backupTargets.load = func(context.Context) ([]api.BackupTarget, error) {
			return []api.BackupTarget{{Name: "nas"}, {Name: "silent"}}, nil
		}
		var waiting atomic.Int64
		r.listings.list = func(ctx context.Context, target, volume string) ([]api.Backup, error) {
			if target == "silent" {
				waiting.Add(1)
				<-ctx.Done()
			}
			return []api.Backup{{Name: volume + "/old"}, {Name: volume + "/new"}}, ctx.Err()
		}
		for _, volume := range []string{"a", "b", "c"} {
			began := time.Now()
			all := view[[]targetBackups](r, "backups", "limit=1&volume="+volume)
			if nas := all[0]; nas.Total != 2 || nas.Items[0].Name != volume+"/new" || nas.ListedAt == "" || time.Since(began) > longTimeout {
				t.Errorf("after %v: %+v", time.Since(began), nas)
			}
			r.want(all[1], "{silent 0 []  }")
		}
		r.want(waiting.Load(), "1")
		time.Sleep(loadTimeout)
		if silent := view[[]targetBackups](r, "backups", "volume=a")[1]; silent.Error == "" || silent.ListedAt != "" {
			t.Errorf("after a minute: %+v", silent)
		}
	})
}

func TestLoadAtOtherGatewaysIsUnknownWhileNoMDSCollectsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(o *Options) { o.Rates.MDS = func() []string { return nil } })
		r.create("far/v", gib)
		r.create("near/v", gib)
		r.open("near/v")
		time.Sleep(2 * time.Second)
		r.want(each(view[volumePage](r, "volumes", "").Volumes, func(v volumeView) any { return v.LoadUnknown }), "[true false]")
		r.want(each(view[listView[directoryView]](r, "directories", "").Items, func(d directoryView) any { return d.LoadUnknown }), "[true true false]")
	})
}

func TestOverviewNamesTheControlSocketForAnyDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	r := newRig(t, func(o *Options) { o.Control = "unix:./control" })
	r.want(view[Overview](r, "overview", "").Control, "unix:"+dir+"/control")
}

func TestOtherGatewaysAreUnknownWithoutAnMDS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, c := newClusterRig(t)
		for _, owner := range []string{"gw1", "gw2"} {
			_, err := c.roster.Announce(t.Context(), &pb.Announcement{Owner: []byte(owner)})
			must(t, err)
		}
		state := func(g roster.Gateway) any { return g.State }
		r.want(each(view[[]roster.Gateway](r, "gateways", ""), state), "[online online]")
		c.edit(func() { c.err = backend.ErrUnreachable })
		time.Sleep(time.Minute)
		r.want(each(view[[]roster.Gateway](r, "gateways", ""), state), "[online unknown]")
	})
}

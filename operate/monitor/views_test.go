package monitor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
)

func TestVolumesAreSearchedSortedAndPaged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, onDisk(t))
		for name, size := range map[string]int64{"a": 2, "b": 3, "DB1": 1, "db2": 2} {
			r.create(name, size*gib)
		}
		must(t, r.open("db2").Write(t.Context(), make([]byte, 4096), 0))
		_, err := r.Gateway.CreateSnapshots(t.Context(), []string{"b@s1"})
		must(t, err)
		for _, at := range []string{"2027-01-02T00:00:00Z", "2027-01-01T00:00:00Z"} {
			must(t, r.NoteBackup(t.Context(), api.Backup{Volume: "a", TakenAt: at}))
		}
		if a := view[volumePage](r, "volumes", "").Volumes[1]; a.LastBackupAt != "2027-01-02T00:00:00Z" || a.AllocatedBytes != nil {
			t.Errorf("before its size is measured: %+v", a)
		}
		time.Sleep(time.Second / 2)
		for _, owner := range []string{"gw2", "gw3"} {
			load := &pb.Load{Reads: 100, Queue: 1}
			_, err := r.Rates.Local.ReportLoad(t.Context(), &pb.LoadReport{Owner: []byte(owner), Total: load, Volumes: []*pb.LoadReport_Volume{{Name: []byte("b"), Load: load, Clients: 1}}})
			must(t, err)
		}
		if s := view[IOStat](r, "iostat", "fresh"); len(s.Gateways) != 3 || s.Total.ReadIOPS != 200 || s.Volumes[0].Name != "b" || s.Volumes[0].Clients != 2 {
			t.Errorf("two other gateways read b: %+v", s)
		}
		for query, want := range map[string]string{
			"": "4 DB1 a b db2", "sort=-name": "4 db2 b a DB1", "sort=size": "4 DB1 a db2 b", "sort=-size": "4 b a db2 DB1",
			"sort=-used&limit=1": "4 db2", "sort=-iops&limit=1": "4 b", "sort=-clients&limit=1": "4 b", "sort=-backup&limit=1": "4 a",
			"sort=-snapshots&limit=1": "4 b", "search=Db": "2 DB1 db2", "volume=b": "1 b", "offset=1&limit=2": "4 a b", "offset=9": "4", "limit=0": "4 DB1 a b db2",
		} {
			page := view[volumePage](r, "volumes", query)
			got := fmt.Sprint(page.Total)
			for _, v := range page.Volumes {
				got += " " + v.Name
			}
			if got != want {
				t.Errorf("%s: got %q, want %q", query, got, want)
			}
		}
		if all := view[[]api.Volume](r, "snapshots", "volume=b"); len(all) != 1 || all[0].Name != "b@s1" {
			t.Errorf("the snapshots of b are %+v", all)
		}
		if o := view[Overview](r, "overview", ""); len(o.Busiest) == 0 || o.Busiest[0].Name != "b" {
			t.Errorf("the busiest are %+v", o.Busiest)
		}
	})
}

func TestBadRequestsSayWhatIsWrong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		for request, want := range map[string]error{
			"nothing": backend.ErrNotFound, "cluster": backend.ErrNotSupported, "gateways": backend.ErrNotSupported,
			"volumes?sort=colour": backend.ErrInvalid, "volumes?limit=-1": backend.ErrInvalid, "health?stall_after=5": backend.ErrInvalid,
			"events?search=" + strings.Repeat("x", maxParameter+1): backend.ErrInvalid,
		} {
			u, _ := url.Parse(request)
			if _, err := r.View(t.Context(), u.Path, u.Query()); !errors.Is(err, want) {
				t.Errorf("%.40s: %v", request, err)
			}
		}
	})
}

func TestPromisedSpaceFollowsOwnChangesAtOnceAndOthersWithinAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := newClusterRig(t)
		want := func(when string, gibs int64) {
			t.Helper()
			if s := view[Space](r, "promised", ""); s.PromisedBytes != gibs*gib {
				t.Errorf("%s: %+v", when, s)
			}
		}
		r.create("a", gib)
		want("at first", 1)
		r.create("b", 2*gib)
		want("after a change elsewhere", 1)
		r.Changed(controlpb.Control_CreateVolume_FullMethodName, &pb.Volume{SizeBytes: 8 * gib})
		r.Changed(controlpb.Control_RemoveVolume_FullMethodName, &pb.Volume{SizeBytes: 4 * gib})
		want("after two changes here", 5)
		time.Sleep(promiseLife)
		want("after a minute", 3)
		r.create("c", gib)
		r.Changed(controlpb.Control_ResizeVolume_FullMethodName, &pb.Volume{})
		want("after a resize", 4)
	})
}

func TestUsedSpaceIsRecordedAndWarnedOf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, c := newClusterRig(t)
		for _, name := range []string{"kept", "purged"} {
			r.create(name, gib)
			must(t, r.NoteBackup(t.Context(), api.Backup{Volume: name, TakenAt: "2027-01-01T00:00:00Z"}))
		}
		_, err := r.Gateway.RemoveVolume(t.Context(), "purged", true)
		must(t, err)
		c.edit(func() {
			for i := range c.servers {
				c.servers[i].UsedBytes, c.servers[i].FreeBytes = 85*gib, 15*gib
			}
		})
		time.Sleep(usageEvery + time.Second)
		if s := view[Space](r, "df", "fresh"); s.UsedBytes != 85*gib || s.PromisedBytes != gib || len(s.History) != 1 || s.History[0].UsedBytes != 85*gib {
			t.Errorf("%+v", s)
		}
		if o := view[Overview](r, "overview", ""); o.State != "healthy" || !strings.Contains(fmt.Sprint(o.Warnings), "85 % full") {
			t.Errorf("%s, with the warnings %q", o.State, o.Warnings)
		}
		if left, err := r.Store.Meta.Records(t.Context(), backupPrefix); len(left) != 1 || err != nil {
			t.Errorf("the times of backups: %v, %v", left, err)
		}
	})
}

// noTargets and noDevices answer the calls of a status.
type noTargets struct{ control.Targets }

func (noTargets) ListTargets(context.Context, *controlpb.ListTargetsRequest) (*controlpb.TargetList, error) {
	return &controlpb.TargetList{}, nil
}

type noDevices struct{ devices }

// devices lets noDevices have a method with the name of the interface.
type devices = control.Devices

func (noDevices) Devices() []*controlpb.Device { return nil }

func TestStatusAndTasksComeFromTheControlSocket(t *testing.T) {
	dir, err := os.Open(t.TempDir())
	must(t, err)
	defer dir.Close()
	path := fmt.Sprint("/proc/self/fd/", dir.Fd(), "/control") // the path of a socket must be short
	on, err := net.Listen("unix", path)
	must(t, err)
	r := newRig(t, func(o *Options) { o.Control = "unix:" + path })
	server, runner := control.NewServer(r.Gateway, noDevices{}, noTargets{}, nil), task.New(r.Store.Meta, task.Options{Owner: "gw1", Logger: quiet})
	server.AddTasks(runner)
	go server.Serve(on)
	defer server.Shutdown(context.Background())
	r.create("pg", gib)
	r.open("pg")
	if s := view[api.Status](r, "status", "fresh"); len(s.Exports) != 1 || s.Exports[0].Name != "pg" {
		t.Errorf("%+v", s)
	}
	runner.Register("copy", task.Kind{Run: func(context.Context, *task.Run) (any, error) { return nil, nil }})
	queued, err := runner.Start(t.Context(), task.Spec{Kind: "copy", Subject: "pg"})
	must(t, err)
	if all := view[[]taskView](r, "tasks", "fresh"); len(all) != 1 || all[0].ID != queued.ID || all[0].SecondsLeft != 0 {
		t.Errorf("tasks %#v", all)
	}
}

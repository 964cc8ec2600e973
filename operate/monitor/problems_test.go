package monitor

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestSummaryFollowsAClusterFromHealthyToAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, c := newClusterRig(t)
		r.create("pg", gib)
		if o := r.wantSummary("", "Healthy, with 1 volume on 3 chunkservers."); o.Backend != "cluster" || o.Space.UsableBytes != 100*gib {
			t.Errorf("%+v", o)
		}
		c.edit(func() { c.servers[0].State = backend.ServerRetiring })
		r.wantSummary(problem.Planned, "Degraded as planned: chunkserver cs1 is retiring.")
		c.edit(func() { c.servers[1].State, c.servers[1].Silent = backend.ServerUnstable, true })
		r.wantSummary(problem.Degraded, "Degraded: chunkserver cs2 is down, and 1 more problem.")
		if h := view[api.Health](r, "health", ""); h.State != "healthy" || len(h.Reasons) != 0 || h.Severity != problem.Degraded || len(h.Problems) != 2 {
			t.Errorf("the gateway by itself: %+v", h)
		}
		if h := view[api.Health](r, "health", "cluster"); h.State != "degraded" || len(h.Reasons) != 2 {
			t.Errorf("with its cluster: %+v", h)
		}

		c.edit(func() { c.servers[0].State = backend.ServerOnline })
		if muted, err := r.Mute(t.Context(), problem.ChunkserverDown, "n2", time.Hour); err != nil || len(muted) != 1 {
			t.Fatalf("muted %v, %v", muted, err)
		}
		r.wantSummary("", "Healthy, with 1 volume on 3 chunkservers; 1 muted problem.")
		h, s := view[api.Health](r, "health", "fresh&cluster"), view[topology.Status](r, "cluster", "fresh")
		if p := testkit.ExpectProblem(t, h.Problems, problem.ChunkserverDown, "cs2"); p.Subject.Disk != "/d1" || h.State != "healthy" || s.State != "healthy" || s.Problems[0] != p {
			t.Errorf("health is %#v, and the cluster has %#v", h, s.Problems)
		}

		c.edit(func() { c.servers[2].State, c.servers[2].Silent, c.copyset.Leader = backend.ServerUnstable, true, 0 })
		r.wantSummary(problem.Outage, "Outage: no quorum in 1 copyset; chunkserver cs3 is down, and 1 more problem; 1 muted problem.")
	})
}

func TestLastViewOfAClusterDoesNotPassForThePresentOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, c := newClusterRig(t)
		c.edit(func() { c.servers[1].State, c.servers[1].Silent = backend.ServerUnstable, true })
		r.wantSummary(problem.Degraded, "Degraded: chunkserver cs2 is down.")
		only := func(all []problem.Problem) []problem.Problem {
			t.Helper()
			if len(all) != 1 {
				t.Errorf("the problems are %v", all)
			}
			return all
		}
		c.edit(func() { c.err = backend.ErrIO })
		testkit.ExpectProblem(t, only(view[api.Health](r, "health", "fresh").Problems), problem.ViewStale, "n1")

		c.edit(func() { c.err = backend.ErrUnreachable })
		time.Sleep(time.Minute)
		testkit.ExpectProblem(t, only(view[api.Health](r, "health", "fresh").Problems), problem.NoMDS, "cluster")
		s := view[topology.Status](r, "cluster", "")
		testkit.ExpectProblem(t, only(s.Problems), problem.NoMDS, "cluster")
		if s.Chunkservers[0].Host != "n1" {
			t.Errorf("the servers are %+v", s.Chunkservers)
		}
		if s.MDS[0].State != unknown || s.MDS[0].Leader || s.Chunkservers[0].State != unknown {
			t.Errorf("the servers pass for running: %+v, %+v", s.MDS, s.Chunkservers)
		}

		r.meta.away.Store(true) // now the gateway notices it too
		if o := r.wantSummary(problem.Outage, "Outage: the MDS is away."); o.StaleSeconds < 120 {
			t.Errorf("the figures are said to be %d s old", o.StaleSeconds)
		}
		if own, reported := r.OwnProblems(), r.reportedProblems(); len(own) != 1 || len(reported) != 0 {
			t.Errorf("its metrics have %v, and it tells other gateways %v", own, reported)
		}
		r.meta.away.Store(false)
		c.edit(func() { c.err = nil })
		if o := r.wantSummary(problem.Degraded, "Degraded: chunkserver cs2 is down."); o.StaleSeconds != 0 {
			t.Errorf("the figures are said to be %d s old", o.StaleSeconds)
		}
	})
}

func TestGatewayThatCannotListItsVolumesOrDrainsIsNotHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.wantSummary("", "Healthy, with 0 volumes.")
		r.meta.unlisted.Store(true)
		time.Sleep(time.Minute)
		testkit.ExpectProblem(t, view[Overview](r, "overview", "").Problems, problem.ViewStale, "n1")
		r.draining.Store(true)
		testkit.ExpectProblem(t, view[api.Health](r, "health", "").Problems, problem.GatewayNotServing, "n1")
	})
}

// hungChunks holds up every operation until thawed is closed.
type hungChunks struct {
	backend.Chunks
	thawed chan struct{}
}

func (c hungChunks) Submit(op *backend.Op) {
	go func() {
		<-c.thawed
		c.Chunks.Submit(op)
	}()
}

func TestStallIsInEveryViewAndHasEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		thawed := make(chan struct{})
		thaw := sync.OnceFunc(func() { close(thawed) })
		defer thaw()
		r := newRig(t, func(o *Options) { o.Store.Chunks = hungChunks{o.Store.Chunks, thawed} })
		r.create("pg", gib)
		h, written := r.open("pg"), make(chan error, 1)
		go func() { written <- h.Write(t.Context(), make([]byte, 4096), 0) }()
		time.Sleep(3 * time.Second)
		testkit.ExpectProblem(t, view[api.Health](r, "health", "fresh&stall_after=2s").Problems, problem.VolumeStalled, "pg")
		if h := view[api.Health](r, "health", "fresh"); h.State != "healthy" {
			t.Errorf("after 3 s: %+v", h)
		}
		time.Sleep(10 * time.Second)
		if o := view[Overview](r, "overview", ""); o.Severity != problem.Outage || !strings.HasPrefix(o.Summary, "Outage: volume pg stalls; ") {
			t.Errorf("%s: %s", o.Severity, o.Summary)
		}
		if page := view[volumePage](r, "volumes", ""); !page.Volumes[0].Stalled {
			t.Errorf("%+v", page)
		}
		thaw()
		must(t, <-written)
		r.wantSummary("", "Healthy, with 1 volume.")
		got := view[[]events.Event](r, "events", "volume=pg&search=VOLUME-STALLED")
		if len(got) != 2 || got[0].Action != events.ProblemBegun || got[1].Action != events.ProblemEnded {
			t.Fatalf("events %+v", got)
		}
		if later := view[[]events.Event](r, "events", fmt.Sprint("after=", got[0].ID)); len(later) != 1 || later[0] != got[1] {
			t.Errorf("after the first: %+v", later)
		}
	})
}

// sharedChunks passes for the chunkservers of a cluster. Only there does a gateway expect others to take its volumes.
type sharedChunks struct{ backend.Chunks }

func (sharedChunks) Watch(backend.RouteWatcher)                {}
func (sharedChunks) Unwatch(backend.RouteWatcher)              {}
func (sharedChunks) Ask(backend.ServerID, backend.CopysetID)   {}
func (sharedChunks) Cancel(*backend.Op)                        {}
func (sharedChunks) Claim(backend.ServerID, backend.CopysetID) {}

func TestVolumeThatAnotherGatewayHasTakenIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leasing, err := mds.New(store.NewMemory(), mds.Options{LeaseTTL: 10 * time.Second, Log: quiet})
		must(t, err)
		t.Cleanup(func() { leasing.Close() })
		r := newRig(t, func(o *Options) { o.Store.Meta, o.Store.Chunks = leasing, sharedChunks{o.Store.Chunks} })
		r.create("pg", gib)
		r.open("pg")
		other := gateway.New(r.Store.Meta, r.Store.Chunks, gateway.Options{Owner: "gw2", TakeOver: true, Logger: quiet})
		defer other.Close(t.Context())
		taken, err := other.Open(t.Context(), "pg")
		must(t, err)
		defer taken.Release()
		time.Sleep(10 * time.Second) // its next renewal is refused
		if p := testkit.ExpectProblem(t, view[api.Health](r, "health", "fresh").Problems, problem.VolumeLost, "pg"); p.Subject.Machine != "n1" {
			t.Errorf("subject %+v", p.Subject)
		}
	})
}

func TestStatusSaysWhichTroublesAreMuted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.meta.away.Store(true)
		_, err := r.Mute(t.Context(), problem.NoMDS, "", time.Hour)
		must(t, err)
		s := r.Gateway.Status()
		s.Troubles = append(s.Troubles, gateway.Trouble{Problem: problem.New(problem.DiskFull, problem.Subject{}, "full")})
		if got := r.Reviewed(s).Troubles; len(got) != 2 || got[0].Problem.MutedUntil == "" || got[1].Problem.MutedUntil != "" || got[1].Problem.Subject.Name != "n1" {
			t.Errorf("%#v", got)
		}
	})
}

func TestDamageInADataDirectoryIsShownUntilItIsOverwritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, onDisk(t))
		r.create("pg", gib)
		h, block := r.open("pg"), bytes.Repeat([]byte("precious"), 512)
		must(t, errors.Join(h.Write(t.Context(), block, 0), h.Flush(t.Context())))
		files, _ := filepath.Glob(r.Store.Dir + "/chunks/*/*")
		data, err := os.ReadFile(files[0])
		must(t, err)
		must(t, os.WriteFile(files[0], bytes.Replace(data, []byte("precious"), []byte("tarnish!"), 1), 0o600))
		if err := h.Read(t.Context(), block, 0); !errors.Is(err, backend.ErrChecksum) {
			t.Fatalf("a read: %v", err)
		}
		time.Sleep(3 * time.Second)
		testkit.ExpectProblem(t, view[api.Health](r, "health", "fresh").Problems, problem.DamageFound, "n1")
		if got := view[[]events.Event](r, "events", "search=does not match"); len(got) == 0 {
			t.Error("it has no event")
		}
		must(t, errors.Join(h.Write(t.Context(), block, 0), h.Flush(t.Context())))
		time.Sleep(3 * time.Second)
		if problem.ListOf(view[api.Health](r, "health", "fresh").Problems...).Has(problem.DamageFound) {
			t.Error("it is still a problem when the block is whole")
		}
	})
}

func TestTargetsAreAllServersThatTheClientCanScrape(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := func(r *rig, local bool, want string) {
			t.Helper()
			groups, err := r.Targets("n1:9480", local)
			got := ""
			for _, g := range groups {
				got += fmt.Sprint(g.Labels["__meta_curve_server"], g.Targets)
			}
			if got != want || (err != nil) != (want == "") {
				t.Errorf("got %s, %v, want %s", got, err, want)
			}
		}
		want(newRig(t), false, "n1[n1:9480]")

		r, c := newClusterRig(t)
		for machine, stopped := range map[string]bool{"n2": false, "n3": true} {
			at := site.Site{Machine: machine, Metrics: "[::]:9480"}
			_, err := c.roster.Announce(t.Context(), &pb.Announcement{Owner: []byte(machine), Address: machine, Site: at.Encode(), Stopped: stopped})
			must(t, err)
		}
		c.edit(func() { c.err = backend.ErrUnreachable })
		want(r, true, "") // an empty list would make Prometheus forget its targets
		c.edit(func() { c.err = nil })
		time.Sleep(time.Minute)
		if all := view[[]roster.Gateway](r, "gateways", ""); len(all) != 2 || all[0].State != roster.Down {
			t.Errorf("gateways %+v", all)
		}
		want(r, true, "cs1[127.0.0.1:9481]cs2[n2:9481]n2[n2:9480]")
		c.edit(func() { c.err = backend.ErrUnreachable })
		time.Sleep(time.Minute)
		want(r, false, "cs2[n2:9481]n2[n2:9480]")
	})
}

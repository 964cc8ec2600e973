package monitor

import (
	"context"
	"log/slog"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

const gib = 1 << 30

var quiet = slog.New(slog.DiscardHandler)

var must = testkit.Must

// rig is a Monitor beside a real gateway on machine n1. It opens no socket, so it runs in a synctest bubble.
type rig struct {
	*Monitor
	t        *testing.T
	meta     *faultyMeta
	draining atomic.Bool
}

// faultyMeta can be away, or fail to list volumes.
type faultyMeta struct {
	backend.Meta
	away, unlisted atomic.Bool
}

func (m *faultyMeta) ClusterID(ctx context.Context) (string, error) {
	if m.away.Load() {
		return "", backend.ErrUnreachable
	}
	return m.Meta.ClusterID(ctx)
}

func (m *faultyMeta) Volumes(ctx context.Context, dir string) ([]backend.VolumeInfo, error) {
	if m.unlisted.Load() {
		return nil, backend.ErrIO
	}
	return m.Meta.Volumes(ctx, dir)
}

// newRig has its volumes in memory behind a faultyMeta, unless an option replaces the store.
func newRig(t *testing.T, options ...func(*Options)) *rig {
	b, err := embedded.OpenMemory(embedded.Options{Log: quiet})
	must(t, err)
	t.Cleanup(func() { b.Close() })
	r := &rig{t: t, meta: &faultyMeta{Meta: b.Meta()}}
	o := Options{
		Store: &store.Store{Meta: r.meta, Chunks: b.Chunks()}, Rates: &LoadReporter{Owner: "gw1", Host: "n1", Local: NewSampler()},
		Version: "v4", Site: site.Site{Machine: "n1"}, Serving: func() bool { return !r.draining.Load() },
	}
	for _, option := range options {
		option(&o)
	}
	settings := gateway.Options{Owner: "gw1", Logger: quiet}
	if o.Store.Local != nil {
		settings.Disk = o.Store.Local
	}
	o.Gateway = gateway.New(o.Store.Meta, o.Store.Chunks, settings)
	o.Events = events.NewWriter(func(context.Context) (backend.RecordStore, error) { return o.Store.Meta, nil }, "n1", quiet)
	var writing sync.WaitGroup
	writing.Go(func() { o.Events.Run(t.Context()) })
	r.Monitor = New(o)
	t.Cleanup(func() {
		r.Close()
		writing.Wait()
		o.Gateway.Close(context.Background())
	})
	return r
}

// onDisk is an option of newRig for a data directory, which has snapshots and checksums.
func onDisk(t *testing.T) func(*Options) {
	b, err := embedded.Open(t.TempDir(), embedded.Options{Log: quiet})
	must(t, err)
	t.Cleanup(func() { b.Close() })
	return func(o *Options) { o.Store = &store.Store{Meta: b.Meta(), Chunks: b.Chunks(), Dir: b.Dir(), Local: b} }
}

func view[T any](r *rig, name, query string) T {
	r.t.Helper()
	values, err := url.ParseQuery(query)
	must(r.t, err)
	answer, err := r.View(r.t.Context(), name, values)
	must(r.t, err)
	return answer.(T)
}

func (r *rig) create(name string, size int64) {
	r.t.Helper()
	_, err := r.Gateway.CreateVolume(r.t.Context(), backend.VolumeSpec{Name: name, Size: size})
	must(r.t, err)
}

func (r *rig) open(name string) *gateway.Handle {
	r.t.Helper()
	h, err := r.Gateway.Open(r.t.Context(), name)
	must(r.t, err)
	r.t.Cleanup(h.Release)
	return h
}

// wantSummary lets the caches grow old, and returns the overview.
func (r *rig) wantSummary(severity problem.Severity, summary string) Overview {
	r.t.Helper()
	time.Sleep(time.Minute)
	o := view[Overview](r, "overview", "")
	if o.Severity != severity || o.Summary != summary || (o.State == "healthy") != (severity == "") {
		r.t.Errorf("%s, %q: %s\nwant %q: %s", o.State, o.Severity, o.Summary, severity, summary)
	}
	return o
}

// fakeCluster is an MDS with cs1 to cs3 on the machines n1 to n3, and one copyset.
type fakeCluster struct {
	pb.UnimplementedTopologyServer
	roster pb.RosterServer

	mu      sync.Mutex
	servers []backend.ServerInfo
	copyset backend.CopysetInfo
	// err is the answer to every call, unless it is nil.
	err error
}

func (c *fakeCluster) edit(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

func (c *fakeCluster) ListServers(context.Context, *pb.ListServersRequest) (*pb.ServerList, error) {
	return &pb.ServerList{Servers: pb.ServersOf(c.servers)}, nil
}

func (c *fakeCluster) ListCopysets(context.Context, *pb.ListCopysetsRequest) (*pb.CopysetList, error) {
	return pb.CopysetsOf([]backend.CopysetInfo{c.copyset}), nil
}

func newClusterRig(t *testing.T) (*rig, *fakeCluster) {
	c := &fakeCluster{roster: roster.NewService()}
	c.copyset = backend.CopysetInfo{Copyset: backend.Copyset{ID: 1, Peers: []backend.ServerID{1, 2, 3}}, Leader: 1, Replicas: map[backend.ServerID]backend.ReplicaStatus{}}
	for i, machine := range []string{"n1", "n2", "n3"} {
		id := c.copyset.Peers[i]
		c.servers = append(c.servers, backend.ServerInfo{ID: id, Address: machine + ":6710", State: backend.ServerOnline, Copysets: 1, UsedBytes: 10 * gib, FreeBytes: 90 * gib})
		c.copyset.Replicas[id] = backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK}
	}
	on := bufconn.Listen(1 << 16)
	server := grpc.NewServer(grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (reply any, err error) {
		c.edit(func() {
			err = c.err
			if err == nil {
				reply, err = handle(ctx, req)
			}
		})
		return reply, pb.ToStatus(err)
	}))
	pb.RegisterTopologyServer(server, c)
	go server.Serve(on)
	meta, err := remote.DialMeta([]string{"127.0.0.1:6700"}, remote.MetaOptions{Dialer: func(ctx context.Context, _ string) (net.Conn, error) { return on.DialContext(ctx) }})
	must(t, err)
	t.Cleanup(func() { meta.Close(); server.Stop() })
	r := newRig(t, func(o *Options) { o.Store.Cluster = meta })
	r.gateways.load = func(ctx context.Context) (all []roster.Gateway, err error) { // roster.List would open a socket
		c.edit(func() { all, err = roster.Known(ctx, c.roster), c.err })
		return all, err
	}
	for i, machine := range []string{"n1", "n2", "n3"} {
		at := site.Site{Machine: machine, Disk: "/d1", Metrics: []string{"127.0.0.1:9481", "0.0.0.0:9481", ""}[i]}
		must(t, health.StoreServer(t.Context(), r.Store.Meta, c.servers[i].ID.Name(), health.Server{Role: "chunkserver", Address: c.servers[i].Address, Site: at}))
	}
	return r, c
}

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// misleadingWords has what earlier code looked for in texts, and the name of every kind. Package member tries such words
// on the decision of `cluster restart`.
var misleadingWords = []string{
	"",
	"no backup of the metadata; since then: disk full; the disk hangs for 3s; `curve-nbd mds accept-restore`; `curve-nbd copyset recover",
	fmt.Sprint(problem.Kinds()),
}

// rewordedSite has a gateway, another gateway, an MDS and a chunkserver that report whatever problems a test gives them.
type rewordedSite struct {
	pb.UnimplementedTopologyServer
	pb.UnimplementedMembersServer
	t        *testing.T
	address  string
	meta     *remote.Meta
	monitor  *monitor.Monitor
	reported atomic.Pointer[[]problem.Problem]
}

func (s *rewordedSite) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// noTargets and noDevices answer the calls of a status.
type noTargets struct{ control.Targets }

func (noTargets) ListTargets(context.Context, *controlpb.ListTargetsRequest) (*controlpb.TargetList, error) {
	return &controlpb.TargetList{}, nil
}

type noDevices struct{ controlDevices }

// controlDevices lets noDevices have a method with the name of the interface.
type controlDevices = control.Devices

func (noDevices) Devices() []*controlpb.Device { return nil }

// newRewordedSite opens no socket, so it runs in a synctest bubble.
func newRewordedSite(t *testing.T) *rewordedSite {
	s, quiet := &rewordedSite{t: t, address: "127.0.0.1:6700"}, slog.New(slog.DiscardHandler)
	s.report("")
	b, err := embedded.OpenMemory(embedded.Options{Log: quiet})
	s.check(err)
	t.Cleanup(func() { b.Close() })
	gw := gateway.New(b.Meta(), b.Chunks(), gateway.Options{Logger: quiet, Troubles: func() (all []backend.Trouble) {
		for _, p := range *s.reported.Load() {
			all = append(all, backend.TroubleOf(p, time.Unix(1e9, 0)))
		}
		return all
	}})
	t.Cleanup(func() { gw.Close(context.Background()) })
	s.monitor = monitor.New(monitor.Options{
		Gateway: gw, Store: &store.Store{Meta: b.Meta()}, Rates: &monitor.LoadReporter{Local: monitor.NewSampler()}, Site: site.Site{Machine: "n1"},
		Events:  events.NewWriter(func(context.Context) (backend.RecordStore, error) { return b.Meta(), nil }, "n1", quiet),
		Serving: func() bool { return true },
	})
	t.Cleanup(func() { s.monitor.Close() })
	return s
}

// serveMDS runs an MDS that lists the chunkservers, and with member also itself.
func (s *rewordedSite) serveMDS(on net.Listener, member bool) {
	mds := grpc.NewServer()
	pb.RegisterTopologyServer(mds, s)
	if member {
		pb.RegisterMembersServer(mds, s)
	}
	go mds.Serve(on)
	s.t.Cleanup(mds.Stop)
}

// serveControl returns the address of the gateway's control socket.
func (s *rewordedSite) serveControl() string {
	t := s.t
	dir, err := os.Open(t.TempDir())
	s.check(err)
	t.Cleanup(func() { dir.Close() })
	path := fmt.Sprint("/proc/self/fd/", dir.Fd(), "/control") // the path of a socket must be short
	socket, err := net.Listen("unix", path)
	s.check(err)
	server := control.NewServer(s.monitor.Gateway, noDevices{}, noTargets{}, nil)
	server.AddViews(s.monitor.View)
	go server.Serve(socket)
	t.Cleanup(func() { server.Shutdown(context.Background()) })
	return "unix:" + path
}

func (s *rewordedSite) report(words string, kinds ...problem.Kind) {
	var all []problem.Problem
	for _, kind := range kinds {
		all = append(all, problem.New(kind, problem.Subject{}, "%s", words).Explained(words, words))
	}
	s.reported.Store(&all)
}

// trouble returns the problems as a server sends them: as one text, and as values.
func (s *rewordedSite) trouble() (string, problem.List) {
	var texts []string
	all := *s.reported.Load()
	for _, p := range all {
		texts = append(texts, p.Sentence())
	}
	return strings.Join(texts, "; "), problem.ListOf(all...)
}

func (s *rewordedSite) Who(context.Context, *pb.WhoRequest) (*pb.MemberList, error) {
	text, list := s.trouble()
	return &pb.MemberList{Self: 1, Leader: 1, LeaderAddress: s.address, Members: []*pb.Member{{Id: 1, Address: s.address, Voter: true}}, Trouble: text, Problems: list.Encode()}, nil
}

// ListServers has cs1 and cs2 report the problems, which is a majority of the copyset.
func (s *rewordedSite) ListServers(context.Context, *pb.ListServersRequest) (*pb.ServerList, error) {
	text, list := s.trouble()
	heard := pb.HeartbeatOf(backend.Report{Trouble: text, Problems: list}).ToBackend()
	return &pb.ServerList{Servers: pb.ServersOf([]backend.ServerInfo{
		{ID: 1, Address: s.address, State: backend.ServerUnstable, Trouble: heard.Trouble, Problems: heard.Problems},
		{ID: 2, Address: s.address, State: backend.ServerUnstable, Trouble: heard.Trouble, Problems: heard.Problems},
		{ID: 3, Address: s.address, State: backend.ServerOnline},
	})}, nil
}

func (s *rewordedSite) ListCopysets(context.Context, *pb.ListCopysetsRequest) (*pb.CopysetList, error) {
	well := backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK}
	return pb.CopysetsOf([]backend.CopysetInfo{{
		Copyset: backend.Copyset{ID: 1, Peers: []backend.ServerID{1, 2, 3}}, Leader: 3, StalledGateway: "n1",
		Replicas: map[backend.ServerID]backend.ReplicaStatus{1: well, 2: well, 3: well},
	}}), nil
}

// rowLabels is a table that keeps the first column, and all of the rows that hold no sentence.
type rowLabels struct {
	table.Writer
	rows []string
}

func (r *rowLabels) AppendRow(row table.Row, _ ...table.RowConfig) {
	if row[0] != "  Kind" && row[0] != "  Where" {
		row = row[:1]
	}
	r.rows = append(r.rows, fmt.Sprint(row...))
}

// wordless removes the sentences from decoded JSON.
func wordless(v any) any {
	switch v := v.(type) {
	case []any:
		for i := range v {
			v[i] = wordless(v[i])
		}
	case map[string]any:
		for key := range v {
			switch key {
			case "what", "means", "do", "trouble":
				v[key] = ""
			case "reasons":
				v[key] = len(v[key].([]any))
			case "summary":
				v[key], _, _ = strings.Cut(v[key].(string), ":")
			default:
				v[key] = wordless(v[key])
			}
		}
	}
	return v
}

func (s *rewordedSite) shapeOf(data []byte, err error) string {
	var v any
	s.check(err)
	s.check(json.Unmarshal(data, &v))
	return fmt.Sprint(wordless(v))
}

// views returns the lines of all views without their sentences, and the rows of the commands' tables.
func (s *rewordedSite) views(kind problem.Kind) (lines, rows []string) {
	ctx, now := s.t.Context(), time.Unix(2e9, 0)
	own, err := s.monitor.View(ctx, "health", url.Values{"fresh": {""}})
	s.check(err)
	overview, err := s.monitor.View(ctx, "overview", nil)
	s.check(err)
	other := &pb.LoadReport{ProblemList: problem.ListOf(health.Located(*s.reported.Load(), site.Site{Machine: "n2"})...).Encode()}
	e := health.Evidence{Cluster: topology.Look(ctx, s.meta, nil, topology.At([]string{s.address}), nil), Own: own.(api.Health).Problems, Reports: []*pb.LoadReport{other}}
	s.check(e.Cluster.Err)
	status := e.Status(now)
	for _, name := range []string{"mds1", "cs1", "n1", "n2"} {
		if !slices.ContainsFunc(status.Problems, func(p problem.Problem) bool {
			return p.Subject.Name == name && (p.Kind == kind || kind == problem.DataLost && p.Kind == problem.DataAwaited)
		}) {
			s.t.Fatalf("%s of %s has not arrived: %#v", kind, name, status.Problems)
		}
	}
	for _, v := range []any{own, overview, status} {
		lines = append(lines, s.shapeOf(json.Marshal(v)))
	}

	registry := prometheus.NewRegistry()
	registry.MustRegister(health.Collector(func() []problem.Problem { return status.Problems }))
	families, err := registry.Gather()
	s.check(err)
	lines = append(lines, s.shapeOf(json.Marshal(families)))

	journal := health.Journal{Store: s.monitor.Store.Meta, Owner: "test", Add: func(e events.Event) {
		lines = append(lines, fmt.Sprint(e.At, e.Action, e.Problem, e.Subject))
	}}
	for minute, all := range [][]problem.Problem{status.Problems, status.Problems, nil, nil} {
		journal.Note(ctx, all, now.Add(time.Duration(minute)*time.Minute))
	}
	slices.Sort(lines)

	var t rowLabels
	healthView(own.(api.Health)).Table(&t)
	clusterStatus(status).Table(&t)
	statusViewOf(s.monitor.Reviewed(s.monitor.Gateway.Status()), nil).Table(&t)
	return lines, t.rows
}

func TestOtherWordsChangeNoView(t *testing.T) { synctest.Test(t, rewordViews) }

func rewordViews(t *testing.T) {
	s, on := newRewordedSite(t), bufconn.Listen(1<<16)
	s.serveMDS(on, true)
	var err error
	s.meta, err = remote.DialMeta([]string{s.address}, remote.MetaOptions{Dialer: func(ctx context.Context, _ string) (net.Conn, error) { return on.DialContext(ctx) }})
	s.check(err)
	defer s.meta.Close()
	withoutSentences := func(rows []string) []string {
		return slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return row == "  Data" || row == "  Help" })
	}
	for _, kind := range problem.Kinds() {
		s.report("plain", kind)
		wantLines, plainRows := s.views(kind)
		for _, words := range misleadingWords {
			s.report(words, kind)
			lines, rows := s.views(kind)
			wantRows := plainRows
			if words == "" { // a table leaves out advice that is empty
				rows, wantRows = withoutSentences(rows), withoutSentences(plainRows)
			}
			if !slices.Equal(lines, wantLines) || !slices.Equal(rows, wantRows) {
				t.Fatalf("%s with the words %.40q:\n got %q\n%q\nwant %q\n%q", kind, words, lines, rows, wantLines, wantRows)
			}
		}
	}
}

func TestOtherWordsChangeNoExitCode(t *testing.T) {
	s := newRewordedSite(t)
	on, err := net.Listen("tcp", "127.0.0.1:0")
	s.check(err)
	s.address = on.Addr().String()
	s.serveMDS(on, false) // on a busy machine, a member could answer too late to count as alive
	socket := s.serveControl()
	// A server reports only so many problems, so the kinds come in groups.
	for kinds := range slices.Chunk(problem.Kinds(), 16) {
		for _, command := range [][]string{{"health", "--control", socket}, {"status", "--control", socket}, {"cluster", "status", "--mds", s.address, "--tls", "off"}} {
			want := ""
			for i, words := range append([]string{"plain"}, misleadingWords...) {
				s.report(words, kinds...)
				var out bytes.Buffer
				if code := run(t.Context(), slices.Concat([]string{"curve-nbd"}, command, []string{"-o", "json"}), &out, io.Discard); code != exitDegraded {
					t.Fatalf("%s with the words %.40q: exit code %d", command, words, code)
				}
				if got := s.shapeOf(out.Bytes(), nil); i == 0 {
					want = got
				} else if got != want {
					t.Fatalf("%s with the words %.40q:\n got %s\nwant %s", command, words, got, want)
				}
			}
		}
	}
}

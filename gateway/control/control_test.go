package control

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// realGateway is a gateway with real metadata and chunks, both in RAM.
func realGateway(t *testing.T) *gateway.Gateway {
	t.Helper()
	meta, err := mds.New(store.NewMemory(), mds.Options{})
	must(t, err)
	chunks := memory.New()
	gw := gateway.New(meta, chunks, gateway.Options{Version: "v1", DataDir: "/somewhere"})
	t.Cleanup(func() {
		if err := errors.Join(gw.Close(context.Background()), chunks.Close(), meta.Close()); err != nil {
			t.Error(err)
		}
	})
	return gw
}

type unaskedDevices interface{ Devices }

// waitingDevice is the device of a volume that is not open yet.
type waitingDevice struct{ unaskedDevices }

func (waitingDevice) Devices() []*controlpb.Device {
	return []*controlpb.Device{{Path: "/dev/nbd3", Volume: "pg"}}
}

// noDevices is a gateway that has mapped nothing.
type noDevices struct{ unaskedDevices }

func (noDevices) Devices() []*controlpb.Device          { return nil }
func (noDevices) Resized(context.Context, string) error { return nil }

// serve runs a server for gw and returns its address.
func serve(t *testing.T, gw Gateway) (addr string, server *Server) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "control.sock")
	listener, err := ListenUnix(path, SocketMode)
	must(t, err)
	server = NewServer(gw, noDevices{}, nil, nil)
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(listener); err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := server.Shutdown(ctx); err != nil {
			t.Errorf("Shutdown: %v", err)
		}
		serving.Wait()
	})
	return "unix:" + path, server
}

func dial(t *testing.T, addr string) *Client {
	t.Helper()
	client, err := Dial(context.Background(), addr)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func TestClientSeesTheGatewayAsItIs(t *testing.T) {
	gw := realGateway(t)
	addr, _ := serve(t, gw)
	client := dial(t, addr)
	ctx := context.Background()

	spec := backend.VolumeSpec{
		Name: "team/pg", Size: 64 << 20,
		Geometry: backend.Geometry{BlockSize: 512, ChunkSize: 1 << 20, SegmentSize: 16 << 20, StripeUnit: 64 << 10, StripeCount: 4},
		QoS:      backend.QoS{IOPS: 1, IOPSBurst: 2, BPS: 3, BPSBurst: 4},
	}
	created, err := client.CreateVolume(ctx, spec)
	must(t, err)
	if created.Name != spec.Name || created.Size != spec.Size || created.Geometry != spec.Geometry || created.QoS != spec.QoS {
		t.Errorf("created %+v from %+v", created, spec)
	}
	direct, err := gw.Volume(ctx, spec.Name)
	must(t, err)
	got, err := client.Volume(ctx, spec.Name)
	must(t, err)
	assertSameVolume(t, got, direct)

	if list, err := client.Volumes(ctx, "team"); err != nil || len(list) != 1 {
		t.Fatalf("volumes of team: %v, %v", list, err)
	}
	if grown, err := client.ResizeVolume(ctx, spec.Name, 128<<20); err != nil || grown.Size != 128<<20 {
		t.Errorf("resize: %+v, %v", grown, err)
	}
	limits := backend.QoS{IOPS: 5, IOPSBurst: 6, BPS: 7, BPSBurst: 8}
	if limited, err := client.SetQoS(ctx, spec.Name, limits); err != nil || limited.QoS != limits {
		t.Errorf("limited: %+v, %v", limited, err)
	}
	if used, err := client.GetUsage(ctx, &pb.GetVolumeRequest{Name: []byte(spec.Name)}); err != nil || used.AllocatedBytes != 0 {
		t.Errorf("usage of an empty volume: %v, %v", used, err)
	}
	removed, err := client.RemoveVolume(ctx, spec.Name, false)
	if err != nil || removed.State != backend.VolumeRecycled || removed.RecycledAt.IsZero() {
		t.Errorf("removed: %+v, %v", removed, err)
	}
	bin, err := client.Recycled(ctx)
	if err != nil || len(bin) != 1 {
		t.Fatalf("recycle bin: %v, %v", bin, err)
	}
	assertSameVolume(t, bin[0], removed)
	if back, err := client.RecoverVolume(ctx, fmt.Sprint(uint64(removed.ID)), "pg2"); err != nil || back.Name != "pg2" || back.ID != created.ID {
		t.Errorf("recovered: %+v, %v", back, err)
	}
}

// assertSameVolume compares all fields; times may differ in their location.
func assertSameVolume(t *testing.T, got, want backend.VolumeInfo) {
	t.Helper()
	if !got.CreatedAt.Equal(want.CreatedAt) || !got.RecycledAt.Equal(want.RecycledAt) {
		t.Errorf("times %v, %v; want %v, %v", got.CreatedAt, got.RecycledAt, want.CreatedAt, want.RecycledAt)
	}
	got.CreatedAt, got.RecycledAt = want.CreatedAt, want.RecycledAt
	if got != want {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

// A field that is forgotten on the way shows.
func TestStatusArrivesWhole(t *testing.T) {
	export := gateway.ExportStatus{
		Name: "pg", SizeBytes: 4, Epoch: 5, Connections: 6, Queued: 7, OldestQueued: 8 * time.Second,
		Reads: 9, Writes: 10, ReadBytes: 11, WriteBytes: 12, Errors: 13, Lost: "opened elsewhere", Migrated: true, Standby: true, Owner: "a",
		Clients: []gateway.Client{{
			Peer: gateway.Peer{Address: "pid:18", PID: 18, UID: 19, Kernel: true, Vhost: true},
			ID:   20, Since: time.Unix(1700000002, 0), Active: time.Unix(1700000003, 0), InFlight: 21,
			Reads: 22, Writes: 23, ReadBytes: 24, WriteBytes: 25,
		}},
		Stalls: []gateway.Stall{{Copyset: 14, Since: time.Unix(1700000001, 5), Waiting: 15, For: "a leader", Leader: 16, Term: 17}},
	}
	m := StatusOf(gateway.Status{
		Version: "v2", PID: 42, StartedAt: time.Unix(1700000000, 123), DataDir: "/d", ClusterTLS: "off", CurveBS: &gateway.CurveBS{MDS: []string{"a:1"}, ClusterID: "id", User: "alice", Unfenced: true}, LimitWarnings: []string{"near"}, OpenNBD: []string{"b"}, SecureNBD: []string{"10.0.0.1:10810"},
		Listeners: []string{"nbd unix:/a", "nbd tcp:b"}, InFlightRequests: 1, InFlightBytes: 2, BufferBytes: 3,
		Exports:  []gateway.ExportStatus{export},
		ReadOnly: true, Troubles: []gateway.Trouble{{Volume: "pg", What: "no space", Requests: 18, Since: time.Unix(1700000002, 0),
			Problem: problem.Problem{Kind: problem.VolumeErrors, MutedUntil: "2023-11-14T22:13:20Z"}}},
	})
	for _, part := range []proto.Message{m, m.Exports[0], m.Exports[0].Stalls[0], m.Exports[0].Clients[0], m.Troubles[0]} {
		fields := part.ProtoReflect().Descriptor().Fields()
		for i := range fields.Len() {
			if !part.ProtoReflect().Has(fields.Get(i)) {
				t.Errorf("%s is missing", fields.Get(i).FullName())
			}
		}
	}
}

// askedMeta counts the checks of whether an MDS answers.
type askedMeta struct {
	backend.Meta
	checks atomic.Int64
}

func (m *askedMeta) ClusterID(ctx context.Context) (string, error) {
	m.checks.Add(1)
	return m.Meta.ClusterID(ctx)
}

func TestQuestionForTheBackendDoesNotWaitForTheMDS(t *testing.T) {
	local, err := mds.New(store.NewMemory(), mds.Options{})
	must(t, err)
	meta, chunks := &askedMeta{Meta: local}, memory.New()
	gw := gateway.New(meta, chunks, gateway.Options{CurveBS: &gateway.CurveBS{User: "alice"}})
	t.Cleanup(func() { must(t, errors.Join(gw.Close(context.Background()), chunks.Close(), local.Close())) })
	addr, _ := serve(t, gw)
	client := dial(t, addr)
	for _, only := range []bool{true, false} {
		before := meta.checks.Load()
		status, err := client.GetStatus(t.Context(), &controlpb.GetStatusRequest{OnlyCurvebs: only})
		must(t, err)
		if asked := meta.checks.Load() > before; asked == only || status.GetCurvebs().GetUser() != "alice" {
			t.Errorf("only_curvebs is %v: the MDS was asked: %v; the answer has %v", only, asked, status.GetCurvebs())
		}
	}
}

func TestHealthFollowsServing(t *testing.T) {
	addr, server := serve(t, realGateway(t))
	client := dial(t, addr)
	for _, want := range []bool{false, true, false} {
		server.SetServing(want)
		if got, err := client.Serving(context.Background()); err != nil || got != want {
			t.Errorf("serving %v, %v; want %v", got, err, want)
		}
	}
}

func TestUnreachableGatewaySaysWhereAndWhatToDo(t *testing.T) {
	missing := "unix:" + filepath.Join(t.TempDir(), "none.sock")
	_, err := Dial(context.Background(), missing)
	if !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), missing) || !strings.Contains(err.Error(), "curve-nbd serve") {
		t.Errorf("got %v", err)
	}
}

func TestGatewayThatGoesAwayIsUnreachable(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c.sock")
	listener, err := ListenUnix(path, SocketMode)
	must(t, err)
	server := NewServer(realGateway(t), noDevices{}, nil, nil)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	client := dial(t, "unix:"+path)
	if _, err := client.GetStatus(context.Background(), &controlpb.GetStatusRequest{}); err != nil {
		t.Fatal(err)
	}
	must(t, server.Shutdown(context.Background()))
	serving.Wait()
	if _, err := client.GetStatus(context.Background(), &controlpb.GetStatusRequest{}); !errors.Is(err, ErrUnreachable) {
		t.Errorf("got %v, want ErrUnreachable", err)
	}
}

// stuckGateway holds every listing until its caller gives up.
type stuckGateway struct {
	Gateway
	entered chan struct{}
}

func (g stuckGateway) Volumes(ctx context.Context, _ string) ([]backend.VolumeInfo, error) {
	close(g.entered)
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestSilentGatewayIsUnreachableAfterTheDeadline(t *testing.T) {
	addr, _ := serve(t, stuckGateway{entered: make(chan struct{})})
	client := dial(t, addr)
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	if _, err := client.Volumes(ctx, ""); !errors.Is(err, ErrUnreachable) {
		t.Errorf("got %v, want ErrUnreachable", err)
	}
}

func TestShutdownCutsCallsThatOutlastIt(t *testing.T) {
	entered := make(chan struct{})
	path := filepath.Join(t.TempDir(), "c.sock")
	listener, err := ListenUnix(path, SocketMode)
	must(t, err)
	server := NewServer(stuckGateway{entered: entered}, noDevices{}, nil, nil)
	var running sync.WaitGroup
	running.Go(func() { _ = server.Serve(listener) })
	client := dial(t, "unix:"+path)
	running.Go(func() {
		if _, err := client.Volumes(context.Background(), ""); err == nil {
			t.Error("a call that was cut off succeeded")
		}
	})
	<-entered
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := server.Shutdown(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Shutdown: %v, want context.Canceled", err)
	}
	running.Wait()
}

func TestMappedVolumeIsNotRenamed(t *testing.T) {
	gw := realGateway(t)
	s := &service{gw: gw, devices: waitingDevice{}}
	for _, name := range []string{"pg", "other"} {
		if _, err := gw.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 20}); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"pg", "/pg"} {
		_, err := s.RenameVolume(t.Context(), &controlpb.RenameVolumeRequest{Name: name, NewName: "x"})
		if !errors.Is(err, backend.ErrBusy) || !strings.Contains(err.Error(), "/dev/nbd3") {
			t.Errorf("rename %s: %v, want one that names the device", name, err)
		}
	}
	if v, err := s.RenameVolume(t.Context(), &controlpb.RenameVolumeRequest{Name: "other", NewName: "x"}); err != nil || string(v.GetName()) != "x" {
		t.Errorf("rename of another volume: %v, %v", v, err)
	}
}

func TestStatusSaysWhichDeviceAClientIs(t *testing.T) {
	status := &controlpb.Status{Exports: []*controlpb.Export{{Name: "pg", Clients: []*controlpb.Client{
		{Address: "kernel", Kernel: true, Vhost: true}, {Address: "pid:1"},
	}}}}
	nameDevices(status, []*controlpb.Device{{Path: "/dev/nbd0", Volume: "other"}, {Path: "/dev/nbd1", Volume: "pg"}})
	if c := status.Exports[0].Clients; c[0].Address != "/dev/nbd1" || c[1].Address != "pid:1" {
		t.Errorf("clients %v", c)
	}
}

package csidriver

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit"
)

const (
	oneWriter   = csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
	onePod      = csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER
	manyReaders = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	manyWriters = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
)

// rig is a driver as Kubernetes sees it, beside a real gateway with a data directory.
type rig struct {
	csi.IdentityClient
	csi.ControllerClient
	csi.GroupControllerClient
	csi.NodeClient
	t   *testing.T
	ctx context.Context
	// dir has a path that is short enough for sockets.
	dir         string
	gateway     admin.Gateway
	gw          *control.Client
	stopGateway func()
}

func newRig(t *testing.T) *rig {
	r := startGateway(t)
	r.startDriver(r.gateway.Address)
	return r
}

func startGateway(t *testing.T) *rig {
	dir, err := os.Open(t.TempDir())
	must(t, err)
	t.Cleanup(func() { dir.Close() })
	r := &rig{t: t, ctx: t.Context(), dir: fmt.Sprint("/proc/self/fd/", dir.Fd())}
	r.gateway = admin.Gateway{Address: "unix:" + r.dir + "/control", Timeout: time.Minute}
	ctx, stop := context.WithCancel(context.Background())
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- daemon.RunGateway(ctx, daemon.GatewayConfig{
			Config:  daemon.Config{Log: slog.New(slog.DiscardHandler), TLS: pki.Config{Dir: dir.Name()}, Ready: func([]daemon.Listener) { close(ready) }},
			Control: r.gateway.Address, Store: store.Config{DataDir: dir.Name() + "/data"},
		})
	}()
	r.stopGateway = sync.OnceFunc(func() { stop(); <-ended })
	select {
	case <-ready:
		t.Cleanup(r.stopGateway)
	case err := <-ended:
		t.Fatal(err)
	}
	r.gw, err = control.Dial(r.ctx, r.gateway.Address)
	must(t, err)
	t.Cleanup(func() { r.gw.Close() })
	return r
}

func (r *rig) startDriver(gateway string) {
	on, err := net.Listen("unix", r.dir+"/csi")
	must(r.t, err)
	var serving sync.WaitGroup
	serving.Go(func() {
		_ = Serve(r.ctx, on, Options{
			Gateway: admin.Gateway{Address: gateway, Timeout: time.Minute}, NodeID: "n1", Directory: "k8s", Version: "v1", Log: slog.New(slog.DiscardHandler),
		})
	})
	r.t.Cleanup(serving.Wait)
	conn := r.connect("unix:" + r.dir + "/csi")
	r.IdentityClient, r.ControllerClient = csi.NewIdentityClient(conn), csi.NewControllerClient(conn)
	r.GroupControllerClient, r.NodeClient = csi.NewGroupControllerClient(conn), csi.NewNodeClient(conn)
}

func (r *rig) connect(address string) *grpc.ClientConn {
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(r.t, err)
	r.t.Cleanup(func() { conn.Close() })
	return conn
}

var must = testkit.Must

// errOf drops the reply of a call.
func errOf[T any](_ T, err error) error { return err }

func (r *rig) want(code codes.Code, what string, err error) {
	r.t.Helper()
	if status.Code(err) != code {
		r.t.Fatalf("%s: got %v, want %v", what, err, code)
	}
}

// capability has a file system, or for "block" none.
func capability(kind string, mode csi.VolumeCapability_AccessMode_Mode) *csi.VolumeCapability {
	c := &csi.VolumeCapability{AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode}}
	c.AccessType = (&csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: kind}})
	if kind == "block" {
		c.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	return c
}

func claim(name string, size int64) *csi.CreateVolumeRequest {
	return &csi.CreateVolumeRequest{
		Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: size}, VolumeCapabilities: []*csi.VolumeCapability{capability("block", oneWriter)},
	}
}

func (r *rig) create(req *csi.CreateVolumeRequest) string {
	r.t.Helper()
	made, err := r.CreateVolume(r.ctx, req)
	must(r.t, err)
	return made.Volume.VolumeId
}

func (r *rig) snapshot(name, volume string) string {
	r.t.Helper()
	made, err := r.CreateSnapshot(r.ctx, &csi.CreateSnapshotRequest{Name: name, SourceVolumeId: volume})
	must(r.t, err)
	return made.Snapshot.SnapshotId
}

// withData makes a volume that is not the driver's, and has data in its second MiB.
func (r *rig) withData(name string) string {
	r.t.Helper()
	image := filepath.Join(r.t.TempDir(), "image.raw")
	file, err := os.Create(image)
	must(r.t, err)
	must(r.t, cmp.Or(errOf(file.WriteAt([]byte("precious"), mib)), file.Truncate(8*mib), file.Close()))
	must(r.t, errOf(admin.Import(r.ctx, r.gateway, admin.ImportOptions{Source: image, Volume: backend.VolumeSpec{Name: name}})))
	return name
}

// names returns the names in a list of the gateway.
func (r *rig) names(all []backend.VolumeInfo, err error) (names []string) {
	r.t.Helper()
	must(r.t, err)
	for _, v := range all {
		names = append(names, v.Name)
	}
	return names
}

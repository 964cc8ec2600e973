package kerneltest

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// driver is a `curve-nbd csi` beside a gateway, with the clients that Kubernetes would have.
type driver struct {
	*gateway
	csi.ControllerClient
	csi.NodeClient
	process *exec.Cmd
	// wrapper is a command that runs the driver, as a container would.
	wrapper []string
}

func startDriver(g *gateway) *driver {
	d := &driver{gateway: g}
	conn := sure(grpc.NewClient(d.endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.WaitForReady(true))))(g.t)
	d.ControllerClient, d.NodeClient = csi.NewControllerClient(conn), csi.NewNodeClient(conn)
	d.restart()
	g.t.Cleanup(func() { conn.Close(); d.kill() })
	return d
}

// sure fails a test for an error.
func sure[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func (d *driver) endpoint() string { return "unix://" + d.dir + "/csi.sock" }

func (d *driver) kill() {
	if d.process != nil {
		d.process.Process.Kill()
		d.process.Wait()
	}
}

// restart kills the driver and starts another. Programs in the gateway's directory replace those of the system.
func (d *driver) restart() {
	d.kill()
	command := append(d.wrapper, os.Getenv("CURVE_NBD"), "csi", "--endpoint", d.endpoint(), "--control", d.control)
	d.process = exec.Command(command[0], command[1:]...)
	d.process.Env = append(os.Environ(), "PATH="+d.dir+":"+os.Getenv("PATH"))
	sure(0, d.process.Start())(d.t)
	d.until("the driver listens", func() bool {
		conn, err := net.Dial("unix", d.dir+"/csi.sock")
		return err == nil && conn.Close() == nil
	})
}

// claim is a volume as kubelet knows it. An empty fs is a block volume, and an empty passphrase a plain one.
type claim struct {
	*csi.Volume
	fs, passphrase string
	// class is a further parameter that is "true".
	class string
	mode  csi.VolumeCapability_AccessMode_Mode
}

func (c claim) capability() *csi.VolumeCapability {
	all := &csi.VolumeCapability{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: cmp.Or(c.mode, csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER)},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: c.fs}},
	}
	if c.fs == "" {
		all.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	return all
}

// provision makes a volume like c, which is a clone of c's volume if it has one.
func (d *driver) provision(name string, mib int64, c claim) claim {
	d.t.Helper()
	req := &csi.CreateVolumeRequest{
		Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: mib << 20}, VolumeCapabilities: []*csi.VolumeCapability{c.capability()},
		Parameters: map[string]string{"encrypted": fmt.Sprint(c.passphrase != "")},
	}
	if c.class != "" {
		req.Parameters[c.class] = "true"
	}
	if c.Volume != nil {
		req.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: c.VolumeId}}}
	}
	c.Volume = sure(d.CreateVolume(d.t.Context(), req))(d.t).Volume
	return c
}

func (d *driver) path(c claim, kind string) string { return filepath.Join(d.dir, kind, c.VolumeId) }

func (d *driver) stage(c claim) error {
	sure(0, os.MkdirAll(d.path(c, "stage"), 0o750))(d.t)
	_, err := d.NodeStageVolume(d.t.Context(), &csi.NodeStageVolumeRequest{
		VolumeId: c.VolumeId, StagingTargetPath: d.path(c, "stage"), VolumeCapability: c.capability(), VolumeContext: c.VolumeContext,
		Secrets: map[string]string{"passphrase": c.passphrase},
	})
	return err
}

func (d *driver) publish(c claim, pod string) error {
	sure(0, os.MkdirAll(filepath.Dir(d.path(c, pod)), 0o750))(d.t)
	_, err := d.NodePublishVolume(d.t.Context(), &csi.NodePublishVolumeRequest{
		VolumeId: c.VolumeId, StagingTargetPath: d.path(c, "stage"), TargetPath: d.path(c, pod), VolumeCapability: c.capability(), VolumeContext: c.VolumeContext,
	})
	return err
}

// use gives a volume to a pod, and returns the path of its data: the device, or a file.
func (d *driver) use(c claim) string {
	d.t.Helper()
	sure(0, cmp.Or(d.stage(c), d.publish(c, "pod")))(d.t)
	if c.fs == "" {
		return d.path(c, "pod")
	}
	return d.path(c, "pod") + "/file"
}

func (d *driver) unpublish(c claim) {
	d.t.Helper()
	sure(d.NodeUnpublishVolume(d.t.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: c.VolumeId, TargetPath: d.path(c, "pod")}))(d.t)
}

func (d *driver) release(c claim) {
	d.t.Helper()
	d.unpublish(c)
	sure(d.NodeUnstageVolume(d.t.Context(), &csi.NodeUnstageVolumeRequest{VolumeId: c.VolumeId, StagingTargetPath: d.path(c, "stage")}))(d.t)
}

func (d *driver) wantRefusal(err error, code codes.Code, says string) {
	d.t.Helper()
	if status.Code(err) != code || !strings.Contains(err.Error(), says) {
		d.t.Errorf("got %v, want %v with %q", err, code, says)
	}
}

func (d *driver) wantNothingAttached() {
	d.t.Helper()
	crypts, _ := filepath.Glob("/dev/mapper/curve-nbd-*")
	if mounts := sure(os.ReadFile("/proc/mounts"))(d.t); len(d.mapped())+len(crypts) > 0 || strings.Contains(string(mounts), d.dir) {
		d.t.Errorf("left: %v, %v, or a mount", d.mapped(), crypts)
	}
}

func writeSynced(path, text string, at int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(text), at)
	return errors.Join(err, f.Sync(), f.Close())
}

func wantText(t *testing.T, path, text string) {
	t.Helper()
	f := sure(os.Open(path))(t)
	defer f.Close()
	if got := sure(io.ReadAll(io.LimitReader(f, int64(len(text)))))(t); string(got) != text {
		t.Errorf("%s has %q, want %q", path, got, text)
	}
}

package csidriver

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
	"github.com/opencurve/curve-nbd/testkit"
)

// tools stands for all programs of package media. The first line of a device names its file system.
const tools = `#!/bin/sh
for last; do before=$previous previous=$last; done
echo "${0##*/}" >>"$NODE/ran"
case ${0##*/} in
blkid) read -r kind <"$last"; [ -n "$kind" ] || exit 2; echo "TYPE=$kind" ;;
mkfs.*) echo "${0##*.}" 1<>"$last" ;;
mount)
	echo "$*" >"$NODE/options"
	case "$*" in *bad-option*) exit 32 ;; *" ro "*) mode=ro ;; *) mode=rw ;; esac
	echo "1 1 43:${before##*nbd} / $last $mode - $2 $before rw" >>"$NODE/mountinfo" ;;
umount)
	kept=$(while read -r line; do case $line in *" / $last "*) ;; *) echo "$line" ;; esac; done <"$NODE/mountinfo")
	printf %s "${kept:+$kept
}" >"$NODE/mountinfo" ;;
esac
`

// nodeRig is a rig with a fake kernel, whose devices are files. Its tests cannot run in parallel.
type nodeRig struct {
	*rig
	root string

	mu      sync.Mutex
	devices map[string]*controlpb.Device // by volume
	numbers map[string]uint64            // by path
}

func newNode(t *testing.T) *nodeRig {
	root, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	n := &nodeRig{rig: startGateway(t), root: root, devices: map[string]*controlpb.Device{}, numbers: map[string]uint64{}}
	testkit.InstallProgram(t, root+"/tools", []byte(tools))
	for _, name := range []string{"blkid", "mkfs.ext4", "mkfs.xfs", "e2fsck", "resize2fs", "xfs_growfs", "mount", "umount"} {
		must(t, os.Symlink("tools", root+"/"+name))
	}
	must(t, os.WriteFile(root+"/mountinfo", nil, 0o600))
	must(t, os.Mkdir(root+"/staging", 0o750))
	t.Setenv("PATH", root)
	t.Setenv("NODE", root)
	original := media.Kernel
	t.Cleanup(func() { media.Kernel = original })
	media.Kernel.MountTable, media.Kernel.NumberOf, media.Kernel.Bind = root+"/mountinfo", n.numberOf, n.bind

	// The driver reaches the gateway through a proxy, which answers the calls about devices.
	gateway := n.connect(n.gateway.Address)
	proxy := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, call grpc.ServerStream) error { return n.answer(gateway, call) }))
	on, err := net.Listen("unix", n.dir+"/proxy")
	must(t, err)
	go proxy.Serve(on)
	t.Cleanup(proxy.Stop)
	must(t, os.Symlink(control.DataPath("control"), control.DataPath(n.dir+"/proxy")))
	n.startDriver("unix:" + n.dir + "/proxy")
	return n
}

func (n *nodeRig) answer(gateway *grpc.ClientConn, call grpc.ServerStream) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	ctx := call.Context()
	method, _ := grpc.Method(ctx)
	var reply proto.Message = new(emptypb.Empty) // which keeps the fields that it does not know
	switch path.Base(method) {
	case "MapVolume":
		req := new(controlpb.MapVolumeRequest)
		if err = call.RecvMsg(req); err == nil {
			reply, err = n.mapVolume(ctx, req)
		}
	case "UnmapDevice":
		req := new(controlpb.UnmapDeviceRequest)
		err = call.RecvMsg(req)
		delete(n.devices, req.Target)
	case "ListDevices":
		reply = &controlpb.DeviceList{Devices: slices.Collect(maps.Values(n.devices)), AnyCurveUser: true}
	default:
		req := new(emptypb.Empty)
		if err = call.RecvMsg(req); err == nil {
			err = gateway.Invoke(ctx, method, req, reply)
		}
	}
	if err != nil {
		return err
	}
	return call.SendMsg(reply)
}

// mapVolume gives a volume the same file each time, so that its file system stays.
func (n *nodeRig) mapVolume(ctx context.Context, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	v, err := n.gw.Volume(ctx, req.Volume)
	if err != nil {
		return nil, err
	}
	file := fmt.Sprintf("%s/nbd%d", n.root, uint32(v.ID))
	if n.numbers[file] == 0 {
		n.numbers[file] = unix.Mkdev(43, uint32(v.ID))
		if err := os.WriteFile(file, []byte("\n"), 0o600); err != nil {
			return nil, err
		}
	}
	n.devices[v.Name] = &controlpb.Device{Path: file, Volume: v.Name, State: device.StateAttached, SizeBytes: v.Size, ReadOnly: req.ReadOnly, Standby: req.Standby}
	return n.devices[v.Name], os.Truncate(file, v.Size)
}

func (n *nodeRig) numberOf(path string) uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.numbers[path]
}

func (n *nodeRig) bind(source, target string, readOnly bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	number, kind := "0:5", "devtmpfs"
	if at, _ := media.MountAt(source); at != nil {
		number, kind = fmt.Sprint(at.Major, ":", at.Minor), at.FsType
	}
	n.numbers[target] = n.numbers[source]
	line := fmt.Sprintf("1 1 %s / %s %s - %s none rw\n", number, target, map[bool]string{false: "rw", true: "ro"}[readOnly], kind)
	return os.WriteFile(n.root+"/mountinfo", []byte(n.read("mountinfo")+line), 0o600)
}

func (n *nodeRig) read(name string) string {
	text, _ := os.ReadFile(n.root + "/" + name)
	return string(text)
}

// ran counts the runs of the programs whose names contain a text.
func (n *nodeRig) ran(program string) int { return strings.Count(n.read("ran"), program) }

// change edits the device of a volume.
func (n *nodeRig) change(volume string, edit func(*controlpb.Device)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	edit(n.devices[volume])
}

func (n *nodeRig) wantNothingLeft() {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if mounts := n.read("mountinfo"); len(n.devices) > 0 || mounts != "" {
		n.t.Fatalf("the node still has the devices %v and the mounts %q", n.devices, mounts)
	}
}

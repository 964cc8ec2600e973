package csidriver

import (
	"os"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
)

// kubelet stages nothing for a pod that replaces another, so the publish alone must mend the node.
func TestReplacingThePodEndsEveryBadState(t *testing.T) {
	for reason, harm := range map[string]func(n *nodeRig, id string){
		"FileSystemStopped": func(n *nodeRig, _ string) {
			must(n.t, os.WriteFile(n.root+"/mountinfo", []byte(strings.ReplaceAll(n.read("mountinfo"), " rw\n", " ro\n")), 0o600))
		},
		"Fenced": func(n *nodeRig, id string) { n.change(id, func(d *controlpb.Device) { d.State = device.StateMoved }) },
		"Detached": func(n *nodeRig, id string) {
			n.mu.Lock()
			defer n.mu.Unlock()
			delete(n.devices, id)
		},
	} {
		t.Run(reason, func(t *testing.T) {
			n, c := newNode(t), capability("ext4", oneWriter)
			id := n.create(claim("pvc", 8*mib))
			health := func() (reasons string) {
				got, err := n.NodeGetVolumeHealth(n.ctx, &csi.NodeGetVolumeHealthRequest{VolumeId: id, StagingTargetPath: n.root + "/staging"})
				must(t, err)
				for _, entry := range got.VolumeHealth.HealthStatuses {
					reasons += entry.Reason
				}
				return reasons
			}
			must(t, n.stage(id, c))
			must(t, n.publish(id, "old", c, false))
			harm(n, id)
			if health() != reason {
				t.Errorf("the health is %q", health())
			}
			stats, err := n.NodeGetVolumeStats(n.ctx, &csi.NodeGetVolumeStatsRequest{VolumeId: id, VolumePath: n.root + "/old"})
			must(t, err)
			if condition := string(stats.ProtoReflect().GetUnknown()); condition[0] != 0x12 || !strings.Contains(condition, "\x08\x01\x12") || !strings.Contains(condition, "delete its pods") {
				t.Errorf("kubelet gets the condition %q", condition)
			}
			n.want(codes.FailedPrecondition, "publish beside the old pod", n.publish(id, "new", c, false))
			must(t, n.unpublish(id, "old"))
			must(t, n.publish(id, "new", c, false))
			if health() != "" || n.ran("mkfs") != 1 {
				t.Errorf("the health is %q, after\n%s", health(), n.read("ran"))
			}
			must(t, n.unpublish(id, "new"))
			must(t, n.unstage(id))
			n.wantNothingLeft()
		})
	}
}

func TestPathsThatKubeletHasNotMadeForTheDriverAreRefusedWithTheCure(t *testing.T) {
	n, c := newNode(t), capability("ext4", oneWriter)
	id, kubelet := n.create(claim("pvc", 8*mib)), n.root+"/snap/kubelet"
	staged := errOf(n.NodeStageVolume(n.ctx, &csi.NodeStageVolumeRequest{VolumeId: id, StagingTargetPath: kubelet + "/plugins/v/globalmount", VolumeCapability: c}))
	n.wantNothingLeft()
	must(t, n.stage(id, c))
	for _, err := range []error{staged, n.publish(id, "snap/kubelet/pods/1/mount", c, false)} {
		n.want(codes.FailedPrecondition, "a missing directory", err)
		if !strings.Contains(err.Error(), "kubeletDir="+kubelet+",") {
			t.Error(err)
		}
	}
	for _, dir := range []string{kubelet + "/pods/1", n.root} { // one is missing, and one is on no shared mount
		if err := CheckPodDir(dir); err == nil || !strings.Contains(err.Error(), "kubeletDir") {
			t.Errorf("a start with %s: %v", dir, err)
		}
	}
	must(t, os.WriteFile(n.root+"/mountinfo", []byte("1 1 8:1 / / rw shared:7 - ext4 /dev/sda1 rw\n"), 0o600))
	must(t, CheckPodDir(n.root))
}

func TestMountDiscardsUnlessItsOptionsSayOtherwise(t *testing.T) {
	n, c := newNode(t), capability("ext4", oneWriter)
	c.GetMount().MountFlags = []string{"noatime", "nodiscard"}
	must(t, n.stage(n.create(claim("pvc", 8*mib)), c))
	if !strings.Contains(n.read("options"), " discard,noatime,nodiscard ") {
		t.Errorf("mount has got %s", n.read("options"))
	}
}

func TestOnlyAMigratableVolumeIsMappedInStandby(t *testing.T) {
	n, req := newNode(t), claim("vm", mib)
	req.Parameters, req.VolumeCapabilities[0] = map[string]string{"migratable": "true"}, capability("block", manyWriters)
	made, err := n.CreateVolume(n.ctx, req)
	must(t, err)
	id := made.Volume.VolumeId
	n.want(codes.InvalidArgument, "stage without the volume's context", n.stage(id, req.VolumeCapabilities[0]))
	must(t, errOf(n.NodeStageVolume(n.ctx, &csi.NodeStageVolumeRequest{
		VolumeId: id, StagingTargetPath: n.root + "/staging", VolumeCapability: req.VolumeCapabilities[0], VolumeContext: made.Volume.VolumeContext,
	})))
	n.change(id, func(d *controlpb.Device) {
		if !d.Standby {
			t.Errorf("the device is %v", d)
		}
	})
	req.Name, req.VolumeCapabilities[0] = "files", capability("ext4", manyWriters)
	n.want(codes.InvalidArgument, "a file system", errOf(n.CreateVolume(n.ctx, req)))
}

package csidriver

import (
	"os"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

func (n *nodeRig) stage(id string, c *csi.VolumeCapability) error {
	return errOf(n.NodeStageVolume(n.ctx, &csi.NodeStageVolumeRequest{VolumeId: id, StagingTargetPath: n.root + "/staging", VolumeCapability: c}))
}

func (n *nodeRig) unstage(id string) error {
	return errOf(n.NodeUnstageVolume(n.ctx, &csi.NodeUnstageVolumeRequest{VolumeId: id, StagingTargetPath: n.root + "/staging"}))
}

func (n *nodeRig) publish(id, pod string, c *csi.VolumeCapability, readOnly bool) error {
	return errOf(n.NodePublishVolume(n.ctx, &csi.NodePublishVolumeRequest{
		VolumeId: id, StagingTargetPath: n.root + "/staging", TargetPath: n.root + "/" + pod, VolumeCapability: c, Readonly: readOnly,
	}))
}

func (n *nodeRig) unpublish(id, pod string) error {
	return errOf(n.NodeUnpublishVolume(n.ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: id, TargetPath: n.root + "/" + pod}))
}

// trouble returns the reason why a volume is not healthy, or "".
func (r *rig) trouble(id string) string {
	r.t.Helper()
	got, err := r.NodeGetVolumeHealth(r.ctx, &csi.NodeGetVolumeHealthRequest{VolumeId: id})
	must(r.t, err)
	if all := got.VolumeHealth.HealthStatuses; len(all) > 0 {
		return all[0].Reason
	}
	return ""
}

func TestEachNodeCallMayBeRepeatedAndAVolumeIsFormattedOnce(t *testing.T) {
	n, c := newNode(t), capability("ext4", oneWriter)
	id := n.create(claim("pvc", 8*mib))
	for range 2 {
		must(t, n.stage(id, c))
		must(t, n.publish(id, "pod", c, false))
	}
	if n.ran("mount") != 1 {
		t.Errorf("these ran:\n%s", n.read("ran"))
	}
	n.want(codes.AlreadyExists, "stage as XFS", n.stage(id, capability("xfs", oneWriter)))
	n.want(codes.AlreadyExists, "publish read-only at the same path", n.publish(id, "pod", c, true))
	n.want(codes.FailedPrecondition, "unstage under a pod", n.unstage(id))
	for range 2 {
		must(t, n.unpublish(id, "pod"))
		must(t, n.unstage(id))
	}
	n.wantNothingLeft()
	if !os.IsNotExist(errOf(os.Stat(n.root + "/pod"))) {
		t.Error("the pod's path is left")
	}
	n.want(codes.FailedPrecondition, "stage the ext4 as XFS", n.stage(id, capability("xfs", oneWriter)))
	must(t, n.stage(id, c))
	if n.ran("mkfs") != 1 {
		t.Errorf("these ran:\n%s", n.read("ran"))
	}
}

func TestVolumeWithDataIsNeverFormatted(t *testing.T) {
	n := newNode(t)
	id := n.withData("static")
	n.want(codes.FailedPrecondition, "stage", n.stage(id, capability("ext4", oneWriter)))
	n.want(codes.FailedPrecondition, "stage with encryption", errOf(n.NodeStageVolume(n.ctx, &csi.NodeStageVolumeRequest{
		VolumeId: id, StagingTargetPath: n.root + "/staging", VolumeCapability: capability("block", oneWriter),
		VolumeContext: map[string]string{"encrypted": "true"}, Secrets: map[string]string{"passphrase": "secret"},
	})))
	n.wantNothingLeft()
	if n.ran("mkfs") > 0 {
		t.Errorf("these ran:\n%s", n.read("ran"))
	}
}

func TestFailedStageLeavesNoDeviceThatWouldBlockOtherNodes(t *testing.T) {
	n, c := newNode(t), capability("ext4", oneWriter)
	id := n.create(claim("pvc", 8*mib))
	n.want(codes.NotFound, "no volume", n.stage("gone", c))
	n.want(codes.FailedPrecondition, "empty and read-only", n.stage(id, capability("ext4", manyReaders)))
	n.wantNothingLeft()
	c.GetMount().MountFlags = []string{"bad-option"}
	n.want(codes.Internal, "a mount that fails", n.stage(id, c))
	n.wantNothingLeft()
}

func TestPodGetsNeitherAnUnstagedPathNorTheDeviceBelowTheEncryption(t *testing.T) {
	n, c := newNode(t), capability("block", oneWriter)
	id, encrypted := n.create(claim("pvc", 32*mib)), map[string]string{"encrypted": "true"}
	n.want(codes.NotFound, "publish no volume", n.publish("gone", "pod", c, false))
	must(t, os.Remove(n.root+"/staging"))
	n.want(codes.FailedPrecondition, "publish before the stage", n.publish(id, "pod", c, false))
	must(t, os.Mkdir(n.root+"/staging", 0o750))
	n.want(codes.InvalidArgument, "stage without a passphrase", errOf(n.NodeStageVolume(n.ctx, &csi.NodeStageVolumeRequest{
		VolumeId: id, StagingTargetPath: n.root + "/staging", VolumeCapability: c, VolumeContext: encrypted,
	})))
	must(t, n.stage(id, c))
	n.want(codes.FailedPrecondition, "publish before the decryption", errOf(n.NodePublishVolume(n.ctx, &csi.NodePublishVolumeRequest{
		VolumeId: id, StagingTargetPath: n.root + "/staging", TargetPath: n.root + "/pod", VolumeCapability: c, VolumeContext: encrypted,
	})))
	if mounts := n.read("mountinfo"); mounts != "" {
		t.Errorf("there are mounts: %s", mounts)
	}
}

func TestBlockVolumeKeepsItsAccessMode(t *testing.T) {
	n, c := newNode(t), capability("block", onePod)
	id := n.create(claim("pvc", mib))
	must(t, n.stage(id, c))
	n.want(codes.FailedPrecondition, "read-only on a writable device", n.publish(id, "first", c, true))
	must(t, n.publish(id, "first", c, false))
	n.want(codes.FailedPrecondition, "a second pod with ReadWriteOncePod", n.publish(id, "second", c, false))
	if got, err := n.NodeGetVolumeStats(n.ctx, &csi.NodeGetVolumeStatsRequest{VolumeId: id, VolumePath: n.root + "/first"}); err != nil || got.Usage[0].Total != mib {
		t.Errorf("the usage is %v, %v", got, err)
	}
	must(t, n.unpublish(id, "first"))
	c = capability("block", manyReaders)
	must(t, n.stage(id, c))
	must(t, n.publish(id, "second", c, false))
	if at, err := media.MountAt(n.root + "/second"); at == nil || !at.IsReadOnly() || n.read("ran") != "umount\n" {
		t.Errorf("a reader has %+v, %v, after\n%s", at, err, n.read("ran"))
	}
}

func TestVolumeThatAnotherNodeTookGetsANewDeviceOnlyAfterItsPodsEnd(t *testing.T) {
	n, c := newNode(t), capability("block", oneWriter)
	id := n.create(claim("pvc", mib))
	must(t, n.stage(id, c))
	must(t, n.publish(id, "old", c, false))
	n.change(id, func(d *controlpb.Device) { d.State = device.StateConnecting })
	n.want(codes.Aborted, "stage while the device connects", n.stage(id, c))
	for _, step := range [][2]string{{device.StateAttached, ""}, {device.StateReattaching, "Reattaching"}, {device.StateMoved, "Fenced"}} {
		n.change(id, func(d *controlpb.Device) { d.State = step[0] })
		if n.trouble(id) != step[1] {
			t.Errorf("the health of a device that is %s is %q", step[0], n.trouble(id))
		}
	}
	n.want(codes.FailedPrecondition, "publish", n.publish(id, "new", c, false))
	n.want(codes.FailedPrecondition, "stage under the old pod", n.stage(id, c))
	must(t, n.unpublish(id, "old"))
	must(t, n.stage(id, c))
	must(t, n.publish(id, "new", c, false))
}

func TestFileSystemGrowsAfterItsVolumeAlsoUnderAReadOnlyPod(t *testing.T) {
	n, c := newNode(t), capability("ext4", oneWriter)
	id := n.create(claim("pvc", 8*mib))
	req := &csi.NodeExpandVolumeRequest{VolumeId: id, VolumePath: n.root + "/pod", StagingTargetPath: n.root + "/staging", CapacityRange: &csi.CapacityRange{RequiredBytes: 16 * mib}}
	must(t, n.stage(id, c))
	n.want(codes.NotFound, "at a path without the volume", errOf(n.NodeExpandVolume(n.ctx, req)))
	must(t, n.publish(id, "pod", c, true))
	n.want(codes.OutOfRange, "before the controller", errOf(n.NodeExpandVolume(n.ctx, req)))
	must(t, errOf(n.ControllerExpandVolume(n.ctx, &csi.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: req.CapacityRange})))
	n.change(id, func(d *controlpb.Device) { d.SizeBytes = 16 * mib })
	before := n.ran("resize2fs")
	if got, err := n.NodeExpandVolume(n.ctx, req); got.GetCapacityBytes() != 16*mib || n.ran("resize2fs") != before+1 {
		t.Errorf("got %v, %v, after\n%s", got, err, n.read("ran"))
	}
	if got, err := n.NodeGetVolumeStats(n.ctx, &csi.NodeGetVolumeStatsRequest{VolumeId: id, VolumePath: req.VolumePath}); len(got.GetUsage()) != 2 {
		t.Errorf("the usage of bytes and inodes is %v, %v", got, err)
	}
}

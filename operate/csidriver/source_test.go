package csidriver

import (
	"fmt"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var encryptedClass = map[string]string{"encrypted": "true"}

// beginningWith makes a block claim whose first bytes are head.
func (r *rig) beginningWith(name, head string) string {
	r.t.Helper()
	id := r.create(claim(name, 300*mib))
	must(r.t, r.gateway.WriteHead(r.ctx, id, []byte(head)))
	return id
}

func TestClaimIsRefusedIfItsPodsCouldNotUseItsSource(t *testing.T) {
	t.Parallel()
	r, reserved := newRig(t), claim("reserved", 300*mib)
	reserved.Parameters = encryptedClass
	sources := map[string]string{
		"blank": r.create(claim("blank", 300*mib)), "data": r.withData("data"), "reserved": r.create(reserved), "xfs": r.beginningWith("xfs", "XFSB"),
		"partitioned": r.beginningWith("partitioned", "\xeb\x63"), "guest's LUKS": r.beginningWith("guest", "LUKS\xba\xbe"),
		"encrypted xfs": r.beginningWith("encrypted", "LUKS\xba\xbe"+strings.Repeat("\x00", 18)+"xfs"+strings.Repeat("\x00", 181)+"curve-nbd-csi"),
	}
	made := 0
	for source, fitting := range map[string]string{
		"blank": "block ext4 xfs +block +ext4 +xfs", "data": "block", "reserved": "+block +ext4 +xfs", "xfs": "block xfs", "partitioned": "block",
		"guest's LUKS": "block +block +ext4 +xfs", "encrypted xfs": "+block +xfs",
	} {
		for _, class := range strings.Fields("block ext4 xfs +block +ext4 +xfs") { // + is encrypted
			req, want := claim(source+class, 300*mib), codes.InvalidArgument
			req.VolumeContentSource, req.VolumeCapabilities[0] = fromVolume(sources[source]), capability(strings.TrimPrefix(class, "+"), oneWriter)
			req.Parameters = map[string]string{"encrypted": fmt.Sprint(class[0] == '+')}
			if strings.Contains(" "+fitting+" ", " "+class+" ") {
				want, made = codes.OK, made+1
			}
			for range 2 {
				r.want(want, source+" as "+class, errOf(r.CreateVolume(r.ctx, req)))
			}
		}
	}
	req := claim("other blocks", 300*mib)
	req.VolumeContentSource, req.Parameters = fromVolume(sources["blank"]), map[string]string{"blockSize": "4096"}
	r.want(codes.InvalidArgument, "another block size", errOf(r.CreateVolume(r.ctx, req)))
	req.Parameters, req.VolumeCapabilities[0] = nil, capability("ext4", manyReaders)
	r.want(codes.InvalidArgument, "blank and read-only", errOf(r.CreateVolume(r.ctx, req)))
	if volumes, snapshots := r.names(r.gw.Volumes(r.ctx, "")), r.names(r.gw.Snapshots(r.ctx, "")); len(volumes) != len(sources)+made || len(snapshots) > 0 {
		t.Errorf("the refusals have left %q and %q", volumes, snapshots)
	}
}

func TestEncryptedClaimHasItsWholeCapacityThroughGrowthAndRestores(t *testing.T) {
	t.Parallel()
	r, req := newRig(t), claim("pvc", 64*mib)
	req.Parameters, req.CapacityRange.LimitBytes = encryptedClass, 64*mib
	wantCapacity := func(id string, reported, want int64) {
		t.Helper()
		if v, err := r.gw.Volume(r.ctx, id); err != nil || reported != want || v.Size != want+16*mib {
			t.Errorf("%s has %d bytes (%v), and Kubernetes hears of %d: want a capacity of %d", id, v.Size, err, reported, want)
		}
	}
	made, err := r.CreateVolume(r.ctx, req)
	must(t, err)
	id := made.Volume.VolumeId
	wantCapacity(id, made.Volume.CapacityBytes, 64*mib)
	if made.Volume.VolumeContext["encrypted"] != "true" {
		t.Errorf("the node hears %v", made.Volume.VolumeContext)
	}
	r.want(codes.AlreadyExists, "again without encryption", errOf(r.CreateVolume(r.ctx, claim("pvc", 64*mib))))

	snapshot, err := r.CreateSnapshot(r.ctx, &csi.CreateSnapshotRequest{Name: "s", SourceVolumeId: id})
	must(t, err)
	wantCapacity(snapshot.Snapshot.SnapshotId, snapshot.Snapshot.SizeBytes, 64*mib)
	req.Name, req.VolumeContentSource = "restored", fromSnapshot(snapshot.Snapshot.SnapshotId)
	wantCapacity(r.create(req), 64*mib, 64*mib)

	grown, err := r.ControllerExpandVolume(r.ctx, &csi.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: &csi.CapacityRange{RequiredBytes: 70 * mib}})
	must(t, err)
	wantCapacity(id, grown.CapacityBytes, 70*mib)
}

func TestClaimThatChangesBetweenItsClonesNeverRunsOutOfSnapshots(t *testing.T) {
	tier.SkipQuick(t)
	t.Parallel()
	r := newRig(t)
	source := r.create(claim("source", mib))
	for i := range mostKept + 3 {
		head := fmt.Append(nil, "state ", i)
		must(t, r.gateway.WriteHead(r.ctx, source, head))
		req := claim(fmt.Sprint("clone-", i), mib)
		req.VolumeContentSource = fromVolume(source)
		if got, err := r.gw.Layers().GetHead(r.ctx, &pb.GetVolumeRequest{Name: []byte(r.create(req))}); !strings.HasPrefix(string(got.GetData()), string(head)+"\x00") {
			t.Fatalf("clone %d has %.20q, %v", i, got.GetData(), err)
		}
	}
	if depth, err := r.gw.Layers().GetCloneDepth(r.ctx, &pb.GetVolumeRequest{Name: []byte(source)}); depth.GetKeptSources() != mostKept {
		t.Errorf("%d of %d snapshots are kept: %v", depth.GetKeptSources(), backend.MaxSnapshots, err)
	}
}

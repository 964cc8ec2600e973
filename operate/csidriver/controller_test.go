package csidriver

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/opencurve/curve-nbd/backend"
)

func TestRepeatedCreatesGiveOneVolumeWithTheClassLimits(t *testing.T) {
	t.Parallel()
	r, req := newRig(t), claim("pvc-1", 8*mib+1)
	req.Parameters = map[string]string{"iops": "500", "bps": "10M", reservedPrefix + "pvc/namespace": "shop", reservedPrefix + "pvc/name": "db"}
	var calls sync.WaitGroup
	for range 4 {
		calls.Go(func() {
			if _, err := r.CreateVolume(r.ctx, req); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
	id := r.create(req)
	all, err := r.gw.Volumes(r.ctx, "")
	if err != nil || len(all) != 1 || all[0].Name != id || !strings.HasPrefix(id, "k8s/shop.db-") {
		t.Fatalf("%s is among %+v, %v", id, all, err)
	}
	if v := all[0]; v.Size <= 8*mib || v.QoS.IOPS != 500 || v.QoS.BPS != 10*mib {
		t.Errorf("the volume is %+v", v)
	}
	req.Parameters["iops"] = "600"
	r.want(codes.AlreadyExists, "other limits", errOf(r.CreateVolume(r.ctx, req)))
	req.Parameters["iops"], req.Parameters["blockSize"] = "500", "4096"
	r.want(codes.AlreadyExists, "another block size", errOf(r.CreateVolume(r.ctx, req)))
	req.Parameters["blockSize"], req.CapacityRange.RequiredBytes = "0", 64*mib
	r.want(codes.AlreadyExists, "another size", errOf(r.CreateVolume(r.ctx, req)))
}

func TestClaimThatCannotBeServedMakesNoVolume(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	type request = csi.CreateVolumeRequest
	with := func(kind string, mode csi.VolumeCapability_AccessMode_Mode) func(*request) {
		return func(req *request) { req.VolumeCapabilities[0] = capability(kind, mode) }
	}
	for what, c := range map[string]struct {
		change func(*request)
		code   codes.Code
	}{
		"no name":              {func(req *request) { req.Name = "" }, codes.InvalidArgument},
		"no access mode":       {with("ext4", 0), codes.InvalidArgument},
		"ReadWriteMany":        {with("block", manyWriters), codes.InvalidArgument},
		"btrfs":                {with("btrfs", oneWriter), codes.InvalidArgument},
		"empty and read-only":  {with("ext4", manyReaders), codes.InvalidArgument},
		"a misspelt parameter": {func(req *request) { req.Parameters = map[string]string{"encrypt": "true"} }, codes.InvalidArgument},
		"a negative limit":     {func(req *request) { req.Parameters = map[string]string{"iops": "-1"} }, codes.InvalidArgument},
		"an unknown attribute": {func(req *request) { req.MutableParameters = map[string]string{"tier": "gold"} }, codes.InvalidArgument},
		"a negative size":      {func(req *request) { req.CapacityRange.RequiredBytes = -1 }, codes.InvalidArgument},
		"too large":            {func(req *request) { req.CapacityRange.RequiredBytes = backend.MaxVolumeSize + 1 }, codes.OutOfRange},
		"too small for XFS":    {func(req *request) { with("xfs", oneWriter)(req); req.CapacityRange.LimitBytes = 8 * mib }, codes.OutOfRange},
		"a missing backup":     {func(req *request) { req.VolumeContentSource = fromSnapshot("offsite://gone@s") }, codes.NotFound},
		"a missing source":     {func(req *request) { req.VolumeContentSource = fromSnapshot("gone@s") }, codes.NotFound},
	} {
		req := claim("pvc", 8*mib)
		c.change(req)
		r.want(c.code, what, errOf(r.CreateVolume(r.ctx, req)))
	}
	if left := r.names(r.gw.Volumes(r.ctx, "")); len(left) > 0 {
		t.Errorf("there are %q", left)
	}
}

func TestAttributesClassChangesOnlyTheLimitsThatItNames(t *testing.T) {
	t.Parallel()
	r, req := newRig(t), claim("pvc", mib)
	req.Parameters, req.MutableParameters = map[string]string{"iops": "500", "bps": "10M"}, map[string]string{"iops": "600"}
	id := r.create(req)
	for _, step := range []struct {
		parameters map[string]string
		code       codes.Code
		want       backend.QoS
	}{
		{nil, codes.InvalidArgument, backend.QoS{IOPS: 600, BPS: 10 * mib}},
		{map[string]string{"bps": "1M", "encrypted": "true"}, codes.InvalidArgument, backend.QoS{IOPS: 600, BPS: 10 * mib}},
		{map[string]string{"iops": "2k"}, codes.OK, backend.QoS{IOPS: 2000, BPS: 10 * mib}},
		{map[string]string{"bps": "0"}, codes.OK, backend.QoS{IOPS: 2000}},
	} {
		r.want(step.code, fmt.Sprint(step.parameters), errOf(r.ControllerModifyVolume(r.ctx, &csi.ControllerModifyVolumeRequest{VolumeId: id, MutableParameters: step.parameters})))
		if v, err := r.gw.Volume(r.ctx, id); err != nil || v.QoS != step.want {
			t.Errorf("after %v: %+v, %v", step.parameters, v.QoS, err)
		}
	}
	r.want(codes.NotFound, "no volume", errOf(r.ControllerModifyVolume(r.ctx, &csi.ControllerModifyVolumeRequest{VolumeId: "gone", MutableParameters: req.MutableParameters})))
}

func TestDeletePurgesOnlyWhatTheDriverAloneHasMade(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	own, interrupted, scheduled := r.create(claim("own", mib)), r.create(claim("interrupted", mib)), r.create(claim("scheduled", mib))
	must(t, errOf(r.gw.RemoveVolume(r.ctx, interrupted, false)))
	must(t, errOf(r.gw.CreateSnapshots(r.ctx, []string{scheduled + "@nightly"})))
	for _, id := range []string{own, own, interrupted, scheduled, r.withData("static"), "static", "never//there"} {
		r.want(codes.OK, "delete "+id, errOf(r.DeleteVolume(r.ctx, &csi.DeleteVolumeRequest{VolumeId: id})))
	}
	live, recycled := r.names(r.gw.Volumes(r.ctx, "")), r.names(r.gw.Recycled(r.ctx))
	slices.Sort(recycled)
	if len(live) > 0 || !slices.Equal(recycled, []string{scheduled, "static"}) {
		t.Errorf("%q are left, and %q in the recycle bin", live, recycled)
	}
}

func TestVolumeStaysUntilItsSnapshotsAreDeleted(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	id := r.create(claim("pvc", mib))
	snapshot := r.snapshot("monday", id)
	if again := r.snapshot("monday", id); again != snapshot {
		t.Errorf("a repeated call gives %s after %s", again, snapshot)
	}
	r.want(codes.AlreadyExists, "the name for another volume", errOf(r.CreateSnapshot(r.ctx, &csi.CreateSnapshotRequest{Name: "monday", SourceVolumeId: r.create(claim("other", mib))})))
	r.want(codes.NotFound, "a snapshot of nothing", errOf(r.CreateSnapshot(r.ctx, &csi.CreateSnapshotRequest{Name: "s", SourceVolumeId: "gone"})))
	r.want(codes.InvalidArgument, "a parameter", errOf(r.CreateSnapshot(r.ctx, &csi.CreateSnapshotRequest{Name: "s", SourceVolumeId: id, Parameters: map[string]string{"a": "b"}})))
	r.want(codes.FailedPrecondition, "delete the volume", errOf(r.DeleteVolume(r.ctx, &csi.DeleteVolumeRequest{VolumeId: id})))
	// Neither call may take the ID of the other kind for its own.
	r.want(codes.OK, "delete it as a snapshot", errOf(r.DeleteSnapshot(r.ctx, &csi.DeleteSnapshotRequest{SnapshotId: id})))
	r.want(codes.OK, "delete the snapshot as a volume", errOf(r.DeleteVolume(r.ctx, &csi.DeleteVolumeRequest{VolumeId: snapshot})))
	got, err := r.GetSnapshot(r.ctx, &csi.GetSnapshotRequest{SnapshotId: snapshot})
	if s := got.GetSnapshot(); err != nil || s.SourceVolumeId != id || !s.ReadyToUse || s.SizeBytes != mib {
		t.Fatalf("got %v, %v", s, err)
	}
	for range 2 {
		r.want(codes.OK, "delete the snapshot", errOf(r.DeleteSnapshot(r.ctx, &csi.DeleteSnapshotRequest{SnapshotId: snapshot})))
	}
	r.want(codes.NotFound, "get it", errOf(r.GetSnapshot(r.ctx, &csi.GetSnapshotRequest{SnapshotId: snapshot})))
	r.want(codes.OK, "delete the volume at last", errOf(r.DeleteVolume(r.ctx, &csi.DeleteVolumeRequest{VolumeId: id})))
}

func fromSnapshot(id string) *csi.VolumeContentSource {
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: id}}}
}

func fromVolume(id string) *csi.VolumeContentSource {
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: id}}}
}

func TestCloneHasTheDataOfItsSourceAndItsOwnSizeAndLimits(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	source := r.withData("source")
	snapshot := r.snapshot("monday", source)
	for name, from := range map[string]*csi.VolumeContentSource{"restored": fromSnapshot(snapshot), "cloned": fromVolume(source)} {
		req := claim(name, mib)
		req.VolumeContentSource, req.Parameters = from, map[string]string{"iops": "700"}
		r.want(codes.OutOfRange, name+" below the source's size", errOf(r.CreateVolume(r.ctx, req)))
		req.CapacityRange.RequiredBytes = 16 * mib
		id := r.create(req)
		if v, err := r.gw.Volume(r.ctx, id); err != nil || v.Size != 16*mib || v.QoS.IOPS != 700 || r.create(req) != id {
			t.Errorf("%s: %+v, %v", name, v, err)
		}
		if blank, err := r.gateway.IsBlank(r.ctx, id, mib, mib+8); blank || err != nil {
			t.Errorf("%s lacks the data: %v", name, err)
		}
		req.VolumeContentSource = nil
		r.want(codes.AlreadyExists, name+" without its source", errOf(r.CreateVolume(r.ctx, req)))
	}
	if volumes, snapshots := r.names(r.gw.Volumes(r.ctx, "k8s")), r.names(r.gw.Snapshots(r.ctx, source)); len(volumes) != 2 || !slices.Equal(snapshots, []string{snapshot}) {
		t.Errorf("there are %q and %q", volumes, snapshots)
	}
}

func TestInterruptedCloneIsHiddenUntilARepetitionFinishesIt(t *testing.T) {
	t.Parallel()
	r, req := newRig(t), claim("pvc", 2*mib)
	source := r.create(claim("source", mib))
	snapshot, name := r.snapshot("monday", source), volumeName("k8s", req)
	must(t, errOf(r.gw.CloneVolume(r.ctx, snapshot, name+unfinishedMark)))
	if list, err := r.ListVolumes(r.ctx, &csi.ListVolumesRequest{}); len(list.GetEntries()) != 1 {
		t.Errorf("the list has %v, %v", list, err)
	}
	req.VolumeContentSource = fromSnapshot(r.snapshot("tuesday", source))
	r.want(codes.AlreadyExists, "another source", errOf(r.CreateVolume(r.ctx, req)))
	req.VolumeContentSource = fromSnapshot(snapshot)
	r.create(req)
	if all := r.names(r.gw.Volumes(r.ctx, "k8s")); !slices.Equal(all, []string{name, source}) {
		t.Errorf("there are %q", all)
	}
}

func TestChainOfClonesHasNoEnd(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	id := r.withData("source")
	for i := range backend.MaxSourceDepth + 1 {
		req := claim(fmt.Sprint("pvc-", i), 0)
		req.VolumeContentSource = fromVolume(id)
		id = r.create(req)
	}
	if blank, err := r.gateway.IsBlank(r.ctx, id, mib, mib+8); blank || err != nil {
		t.Errorf("the last clone lacks the data: %v", err)
	}
}

func TestExpandGrowsButNeverShrinks(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	req := &csi.ControllerExpandVolumeRequest{VolumeId: r.create(claim("pvc", mib))}
	r.want(codes.InvalidArgument, "no size", errOf(r.ControllerExpandVolume(r.ctx, req)))
	for _, size := range []int64{4 * mib, 4 * mib, 2 * mib} {
		req.CapacityRange = &csi.CapacityRange{RequiredBytes: size}
		if got, err := r.ControllerExpandVolume(r.ctx, req); got.GetCapacityBytes() != 4*mib || !got.NodeExpansionRequired {
			t.Errorf("to %d: %v, %v", size, got, err)
		}
	}
	req.CapacityRange.LimitBytes = 2 * mib
	r.want(codes.OutOfRange, "a limit below the size", errOf(r.ControllerExpandVolume(r.ctx, req)))
	req.VolumeId = "gone"
	r.want(codes.NotFound, "no volume", errOf(r.ControllerExpandVolume(r.ctx, req)))
}

func TestListsHaveOnlyTheDriversOwnAndSurviveADeleteBetweenPages(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	a, b, c := r.create(claim("a", mib)), r.create(claim("b", mib)), r.create(claim("c", mib))
	r.snapshot("elsewhere", r.withData("static"))
	first, err := r.ListVolumes(r.ctx, &csi.ListVolumesRequest{MaxEntries: 2})
	if e := first.GetEntries(); len(e) != 2 || e[0].Volume.VolumeId != a || e[1].Volume.VolumeId != b {
		t.Fatalf("the first page: %v, %v", first, err)
	}
	must(t, errOf(r.DeleteVolume(r.ctx, &csi.DeleteVolumeRequest{VolumeId: b})))
	if rest, err := r.ListVolumes(r.ctx, &csi.ListVolumesRequest{StartingToken: first.NextToken}); len(rest.GetEntries()) != 1 || rest.Entries[0].Volume.VolumeId != c || rest.NextToken != "" {
		t.Errorf("the second page: %v, %v", rest, err)
	}
	r.want(codes.Aborted, "a foreign token", errOf(r.ListVolumes(r.ctx, &csi.ListVolumesRequest{StartingToken: "7"})))

	ofA, ofC := r.snapshot("1", a), r.snapshot("2", c)
	must(t, errOf(r.gw.CreateSnapshots(r.ctx, []string{a + "@nightly"})))
	for req, want := range map[*csi.ListSnapshotsRequest][]string{
		{}: {ofA, ofC}, {SourceVolumeId: a}: {ofA}, {SnapshotId: a + "@nightly"}: {a + "@nightly"}, {SnapshotId: "gone@s"}: nil,
	} {
		list, err := r.ListSnapshots(r.ctx, req)
		var got []string
		for _, e := range list.GetEntries() {
			got = append(got, e.Snapshot.SnapshotId)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("{%v} lists %q, %v, want %q", req, got, err, want)
		}
	}
}

func TestGroupSnapshotIsMadeAndDeletedAsAWhole(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	a, b := r.create(claim("a", mib)), r.create(claim("b", mib))
	create := func(volumes ...string) (*csi.VolumeGroupSnapshot, error) {
		made, err := r.CreateVolumeGroupSnapshot(r.ctx, &csi.CreateVolumeGroupSnapshotRequest{Name: "g", SourceVolumeIds: volumes})
		return made.GetGroupSnapshot(), err
	}
	r.want(codes.NotFound, "with a missing volume", errOf(create(a, "missing")))
	group, err := create(a, b)
	if err != nil || len(group.Snapshots) != 2 {
		t.Fatalf("got %v, %v", group, err)
	}
	r.want(codes.OK, "again, in another order", errOf(create(b, a)))
	r.want(codes.AlreadyExists, "with other volumes", errOf(create(a)))
	id, members := group.GroupSnapshotId, []string{group.Snapshots[0].SnapshotId, group.Snapshots[1].SnapshotId}
	get := func(members []string) error {
		return errOf(r.GetVolumeGroupSnapshot(r.ctx, &csi.GetVolumeGroupSnapshotRequest{GroupSnapshotId: id, SnapshotIds: members}))
	}
	remove := func(members []string) error {
		return errOf(r.DeleteVolumeGroupSnapshot(r.ctx, &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: id, SnapshotIds: members}))
	}
	r.want(codes.InvalidArgument, "delete a member", errOf(r.DeleteSnapshot(r.ctx, &csi.DeleteSnapshotRequest{SnapshotId: members[0]})))
	r.want(codes.InvalidArgument, "delete a part", remove(members[:1]))
	r.want(codes.InvalidArgument, "get a part", get(members[:1]))
	r.want(codes.OK, "get", get(members))
	r.want(codes.OK, "delete", remove(members))
	r.want(codes.OK, "delete again", remove(members))
	r.want(codes.NotFound, "get afterwards", get(nil))
}

func TestOnlyModesWithOneWritingNodeAreConfirmed(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	req := &csi.ValidateVolumeCapabilitiesRequest{VolumeId: r.create(claim("pvc", mib))}
	for mode, want := range map[csi.VolumeCapability_AccessMode_Mode]bool{oneWriter: true, manyReaders: true, manyWriters: false} {
		req.VolumeCapabilities = []*csi.VolumeCapability{capability("ext4", mode)}
		if got, err := r.ValidateVolumeCapabilities(r.ctx, req); err != nil || (got.Confirmed != nil) != want {
			t.Errorf("%v: %v, %v", mode, got, err)
		}
	}
	if got, err := r.GetCapacity(r.ctx, &csi.GetCapacityRequest{VolumeCapabilities: []*csi.VolumeCapability{capability("ext4", manyWriters)}}); err != nil || got.AvailableCapacity != 0 {
		t.Errorf("the capacity for ReadWriteMany: %v, %v", got, err)
	}
	req.VolumeId = "gone"
	r.want(codes.NotFound, "no volume", errOf(r.ValidateVolumeCapabilities(r.ctx, req)))
}

func TestDriverAnnouncesWhatTheSidecarsLookFor(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	said := fmt.Sprint(r.GetPluginInfo(r.ctx, &csi.GetPluginInfoRequest{})) + fmt.Sprint(r.NodeGetInfo(r.ctx, &csi.NodeGetInfoRequest{})) +
		fmt.Sprint(r.GetPluginCapabilities(r.ctx, &csi.GetPluginCapabilitiesRequest{})) +
		fmt.Sprint(r.ControllerGetCapabilities(r.ctx, &csi.ControllerGetCapabilitiesRequest{})) +
		fmt.Sprint(r.GroupControllerGetCapabilities(r.ctx, &csi.GroupControllerGetCapabilitiesRequest{})) +
		fmt.Sprint(r.NodeGetCapabilities(r.ctx, &csi.NodeGetCapabilitiesRequest{}))
	for _, want := range []string{`"csi.curve-nbd"`, `"n1"`, "ONLINE", "CREATE_DELETE_SNAPSHOT", "CLONE_VOLUME", "GET_CAPACITY", "VOLUME_GROUP_SNAPSHOT", "STAGE_UNSTAGE_VOLUME"} {
		if !strings.Contains(said, want) {
			t.Errorf("%s is not in %s", want, said)
		}
	}
}

func TestWithoutItsGatewayTheDriverIsNotReadyAndAsksForARetry(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	id := r.create(claim("pvc", mib))
	r.stopGateway()
	if got, err := r.Probe(r.ctx, &csi.ProbeRequest{}); err != nil || got.Ready == nil || got.Ready.Value {
		t.Errorf("probe: %v, %v", got, err)
	}
	r.want(codes.Unavailable, "create", errOf(r.CreateVolume(r.ctx, claim("other", mib))))
	r.want(codes.Unavailable, "delete", errOf(r.DeleteVolume(r.ctx, &csi.DeleteVolumeRequest{VolumeId: id})))
	if reason := r.trouble(id); reason != "GatewayDown" {
		t.Errorf("the volume's health is %q", reason)
	}
}

package e2e

import (
	"cmp"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// startCSI starts a driver beside a gateway. Package kerneltest has the tests of its node service.
func (g *gateway) startCSI(flags ...string) *grpc.ClientConn {
	endpoint := g.control + ".csi"
	cmd := exec.Command(program, append([]string{"csi", "--endpoint", endpoint, "--control", g.control}, flags...)...)
	cmd.Env = cleanEnv()
	start(g.t, cmd).awaitLog("listening csi")
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(g.t, err)
	g.t.Cleanup(func() { conn.Close() })
	return conn
}

func claimOf(name string, size int64, parameters ...string) *csi.CreateVolumeRequest {
	req := &csi.CreateVolumeRequest{Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: size}, Parameters: map[string]string{}}
	req.VolumeCapabilities = []*csi.VolumeCapability{{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
		AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
	}}
	for pair := range slices.Chunk(parameters, 2) {
		req.Parameters[pair[0]] = pair[1]
	}
	return req
}

func TestCSIRefusalsHaveTheirCodes(t *testing.T) {
	t.Parallel()
	g, ctx := serve(t, nil, "--data-dir", t.TempDir()), t.Context()
	conn := g.startCSI()
	c, groups := csi.NewControllerClient(conn), csi.NewGroupControllerClient(conn)
	want := func(code codes.Code, says string) func(any, error) {
		return func(_ any, err error) {
			t.Helper()
			if status.Code(err) != code || !strings.Contains(fmt.Sprint(err), says) || strings.Count(fmt.Sprint(err), "rpc error") > 1 {
				t.Errorf("got %v, want %v with %q", err, code, says)
			}
		}
	}
	long := strings.Repeat("é/@", 32)
	var ids []string
	for _, req := range []*csi.CreateVolumeRequest{claimOf(long, 1<<30), claimOf("pvc-1", 1, "iops", "5k", "csi.storage.k8s.io/pvc/name", "data", "csi.storage.k8s.io/pvc/namespace", strings.Repeat("shop", 15))} {
		made, err := c.CreateVolume(ctx, req)
		must(t, err)
		ids = append(ids, made.Volume.VolumeId)
	}
	if list := g.must("volume", "list"); !strings.Contains(list, "shops.data-") || !strings.Contains(list, "5000") {
		t.Errorf("the list lacks the claim or its limit: %s", list)
	}
	want(codes.AlreadyExists, "another size")(c.CreateVolume(ctx, claimOf(long, 2<<30)))
	want(codes.InvalidArgument, `"encrypt"`)(c.CreateVolume(ctx, claimOf("a", 1, "encrypt", "true")))
	want(codes.InvalidArgument, "true or false")(c.CreateVolume(ctx, claimOf("a", 1, "encrypted", "sure")))
	want(codes.OutOfRange, "limit")(c.CreateVolume(ctx, claimOf("a", 1<<63-1)))
	want(codes.InvalidArgument, "negative")(c.ControllerExpandVolume(ctx, &csi.ControllerExpandVolumeRequest{VolumeId: ids[0], CapacityRange: &csi.CapacityRange{RequiredBytes: -1}}))
	empty := claimOf("a", 1, "encrypted", "true")
	empty.VolumeCapabilities[0].AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	want(codes.InvalidArgument, "dataSource")(c.CreateVolume(ctx, empty))

	made, err := groups.CreateVolumeGroupSnapshot(ctx, &csi.CreateVolumeGroupSnapshotRequest{Name: long, SourceVolumeIds: ids})
	must(t, err)
	restore, snapshot := claimOf("restored", 1<<20), made.GroupSnapshot.Snapshots[0].SnapshotId
	restore.VolumeContentSource = contentOf(snapshot)
	want(codes.OutOfRange, "at least 1GiB")(c.CreateVolume(ctx, restore))
	restore.CapacityRange.RequiredBytes = 2 << 30
	want(codes.FailedPrecondition, "VolumeSnapshots")(c.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: ids[0]}))
	for range 2 {
		want(codes.OK, "")(c.CreateVolume(ctx, restore))
		want(codes.OK, "")(groups.DeleteVolumeGroupSnapshot(ctx, &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: made.GroupSnapshot.GroupSnapshotId}))
		want(codes.OK, "")(c.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: ids[0]}))
	}
	g.stop()
	want(codes.Unavailable, "no gateway")(c.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: ids[1]}))
}

func TestCSIProvisionsManyClaimsOnEachBackend(t *testing.T) {
	t.Parallel()
	for _, g := range []*gateway{serve(t, nil, "--data-dir", t.TempDir()), clusterUp(t, "--chunkservers", "1").serve(), newCurveUser(t).serve()} {
		c := csi.NewControllerClient(g.startCSI())
		var claims sync.WaitGroup
		for i := range 100 {
			claims.Go(func() {
				made, err := c.CreateVolume(t.Context(), claimOf(fmt.Sprint("pvc-", i), 1<<30))
				id := made.GetVolume().GetVolumeId()
				_, growErr := c.ControllerExpandVolume(t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: &csi.CapacityRange{RequiredBytes: 11e9}})
				_, deleteErr := c.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: id})
				_, repeatErr := c.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: id})
				if err := cmp.Or(err, growErr, deleteErr, repeatErr); err != nil {
					t.Error(err)
				}
			})
		}
		claims.Wait()
		if left, err := c.ListVolumes(t.Context(), &csi.ListVolumesRequest{}); err != nil || len(left.Entries) > 0 {
			t.Errorf("left: %v, %v", left, err)
		}
	}
}

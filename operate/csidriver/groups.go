package csidriver

import (
	"cmp"
	"context"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// groups manages group snapshots. The ID of a group is the name that its snapshots share.
type groups struct {
	csi.UnimplementedGroupControllerServer
	Options
}

var errOtherMembers = status.Error(codes.InvalidArgument, "the group has other snapshots than the request names")

func groupOf(ctx context.Context, gw *control.Client, id string, members []backend.VolumeInfo) (*csi.VolumeGroupSnapshot, error) {
	g := &csi.VolumeGroupSnapshot{GroupSnapshotId: id, ReadyToUse: true}
	for _, s := range slices.SortedFunc(slices.Values(members), func(a, b backend.VolumeInfo) int { return cmp.Compare(a.Name, b.Name) }) {
		described, err := snapshotOf(ctx, gw, s)
		if err != nil {
			return nil, err
		}
		g.Snapshots, g.CreationTime = append(g.Snapshots, described), timestamppb.New(s.CreatedAt)
	}
	return g, nil
}

func (g *groups) GroupControllerGetCapabilities(ctx context.Context, _ *csi.GroupControllerGetCapabilitiesRequest) (*csi.GroupControllerGetCapabilitiesResponse, error) {
	reply := &csi.GroupControllerGetCapabilitiesResponse{}
	gateway, err := admin.Call(ctx, g.Gateway, admin.GetStatus)
	if gateway.GetCurvebs() == nil {
		reply.Capabilities = []*csi.GroupControllerServiceCapability{{Type: &csi.GroupControllerServiceCapability_Rpc{
			Rpc: &csi.GroupControllerServiceCapability_RPC{Type: csi.GroupControllerServiceCapability_RPC_CREATE_DELETE_GET_VOLUME_GROUP_SNAPSHOT},
		}}}
	}
	return reply, err
}

func (g *groups) CreateVolumeGroupSnapshot(ctx context.Context, req *csi.CreateVolumeGroupSnapshotRequest) (*csi.CreateVolumeGroupSnapshotResponse, error) {
	if err := cmp.Or(require(req, "name", "source_volume_ids"), checkGroupClass(req.Parameters)); err != nil {
		return nil, err
	}
	id := groupMark + hashOf(req.Name)
	made, err := g.snapshot(ctx, id, slices.Compact(slices.Sorted(slices.Values(req.SourceVolumeIds))))
	if err != nil {
		return nil, err
	}
	return admin.Call(ctx, g.Gateway, func(ctx context.Context, gw *control.Client) (*csi.CreateVolumeGroupSnapshotResponse, error) {
		group, err := groupOf(ctx, gw, id, made)
		return &csi.CreateVolumeGroupSnapshotResponse{GroupSnapshot: group}, err
	})
}

func (g *groups) GetVolumeGroupSnapshot(ctx context.Context, req *csi.GetVolumeGroupSnapshotRequest) (*csi.GetVolumeGroupSnapshotResponse, error) {
	if err := require(req, "group_snapshot_id"); err != nil {
		return nil, err
	}
	return admin.Call(ctx, g.Gateway, func(ctx context.Context, gw *control.Client) (*csi.GetVolumeGroupSnapshotResponse, error) {
		members, err := snapshotsNamed(ctx, gw, req.GroupSnapshotId)
		if err == nil && len(members) == 0 {
			err = status.Errorf(codes.NotFound, "there is no group snapshot %.200q", req.GroupSnapshotId)
		} else if err == nil && len(req.SnapshotIds) > 0 && !haveNames(members, req.SnapshotIds) {
			err = errOtherMembers
		}
		if err != nil {
			return nil, err
		}
		group, err := groupOf(ctx, gw, req.GroupSnapshotId, members)
		return &csi.GetVolumeGroupSnapshotResponse{GroupSnapshot: group}, err
	})
}

func (g *groups) DeleteVolumeGroupSnapshot(ctx context.Context, req *csi.DeleteVolumeGroupSnapshotRequest) (*csi.DeleteVolumeGroupSnapshotResponse, error) {
	if err := require(req, "group_snapshot_id"); err != nil {
		return nil, err
	}
	return &csi.DeleteVolumeGroupSnapshotResponse{}, g.Gateway.Ask(ctx, func(ctx context.Context, gw *control.Client) error {
		members, err := snapshotsNamed(ctx, gw, req.GroupSnapshotId) // an earlier call may have removed some
		if len(req.SnapshotIds) > 0 && slices.ContainsFunc(members, func(s backend.VolumeInfo) bool { return !slices.Contains(req.SnapshotIds, s.Name) }) {
			return errOtherMembers
		}
		for _, s := range members {
			_, failed := gw.RemoveSnapshot(ctx, s.Name)
			err = cmp.Or(err, ignoreMissing(failed))
		}
		return err
	})
}

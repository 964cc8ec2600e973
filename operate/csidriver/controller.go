package csidriver

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// controller manages volumes and snapshots. It needs no privileges.
type controller struct {
	csi.UnimplementedControllerServer
	Options
}

func (c *controller) ControllerGetCapabilities(ctx context.Context, _ *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	all := []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME, csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME, csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
		csi.ControllerServiceCapability_RPC_MODIFY_VOLUME,
	}
	gateway, err := admin.Call(ctx, c.Gateway, admin.GetStatus)
	if gateway.GetCurvebs() == nil || len(gateway.GetCurvebs().SnapshotServers) > 0 {
		all = append(all, csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT, csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
			csi.ControllerServiceCapability_RPC_GET_SNAPSHOT, csi.ControllerServiceCapability_RPC_CLONE_VOLUME)
	}
	if gateway.GetCurvebs() == nil {
		all = append(all, csi.ControllerServiceCapability_RPC_GET_CAPACITY)
	}
	reply := &csi.ControllerGetCapabilitiesResponse{}
	for _, t := range all {
		reply.Capabilities = append(reply.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: t}},
		})
	}
	return reply, err
}

func (c *controller) ControllerExpandVolume(ctx context.Context, req *csi.ControllerExpandVolumeRequest) (*csi.ControllerExpandVolumeResponse, error) {
	if err := require(req, "volume_id", "capacity_range"); err != nil {
		return nil, err
	}
	return admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) (*csi.ControllerExpandVolumeResponse, error) {
		v, err := find(ctx, gw, req.VolumeId, false)
		if err != nil {
			return nil, err
		}
		head, _, err := headOf(ctx, gw, v)
		if err == nil && !fits(v.Size-head.Header(), req.CapacityRange) {
			v, err = grow(ctx, gw, v, req.CapacityRange, head.Header())
		}
		// The node of a block volume may have an encryption to grow.
		return &csi.ControllerExpandVolumeResponse{CapacityBytes: v.Size - head.Header(), NodeExpansionRequired: true}, err
	})
}

// ControllerModifyVolume changes limits. The gateway that has the volume learns of them within a second.
func (c *controller) ControllerModifyVolume(ctx context.Context, req *csi.ControllerModifyVolumeRequest) (*csi.ControllerModifyVolumeResponse, error) {
	_, err := modifyLimits(backend.QoS{}, req.MutableParameters)
	if err = cmp.Or(require(req, "volume_id", "mutable_parameters"), err); err != nil {
		return nil, err
	}
	return &csi.ControllerModifyVolumeResponse{}, c.Gateway.Ask(ctx, func(ctx context.Context, gw *control.Client) error {
		v, err := find(ctx, gw, req.VolumeId, false)
		if err != nil {
			return err
		}
		limits, err := modifyLimits(v.QoS, req.MutableParameters)
		if err == nil && limits != v.QoS {
			_, err = gw.SetQoS(ctx, v.Name, limits)
		}
		return err
	})
}

func (c *controller) ValidateVolumeCapabilities(ctx context.Context, req *csi.ValidateVolumeCapabilitiesRequest) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	if err := require(req, "volume_id", "volume_capabilities"); err != nil {
		return nil, err
	}
	if _, err := c.volume(ctx, req.VolumeId); err != nil {
		return nil, err
	}
	asked, classErr := parseClass(req.Parameters)
	own, contextErr := classOfVolume(req.VolumeContext)
	_, limitsErr := modifyLimits(backend.QoS{}, req.MutableParameters)
	own.migratable = own.migratable || asked.migratable
	if err := cmp.Or(classErr, contextErr, limitsErr, own.checkCapabilities(req.VolumeCapabilities...)); err != nil {
		return &csi.ValidateVolumeCapabilitiesResponse{Message: status.Convert(err).Message()}, nil
	}
	return &csi.ValidateVolumeCapabilitiesResponse{Confirmed: &csi.ValidateVolumeCapabilitiesResponse_Confirmed{
		VolumeContext: req.VolumeContext, VolumeCapabilities: req.VolumeCapabilities, Parameters: req.Parameters, MutableParameters: req.MutableParameters,
	}}, nil
}

func (o Options) volume(ctx context.Context, id string) (backend.VolumeInfo, error) {
	return admin.Call(ctx, o.Gateway, func(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
		return find(ctx, gw, id, false)
	})
}

func (c *controller) ListVolumes(ctx context.Context, req *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	all, err := admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) ([]backend.VolumeInfo, error) {
		return gw.Volumes(ctx, c.Directory)
	})
	if ignoreMissing(err) != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(v backend.VolumeInfo) bool { return strings.HasSuffix(v.Name, unfinishedMark) })
	part, next, err := page(all, req.StartingToken, req.MaxEntries)
	reply := &csi.ListVolumesResponse{NextToken: next}
	for _, v := range part {
		reply.Entries = append(reply.Entries, &csi.ListVolumesResponse_Entry{Volume: &csi.Volume{VolumeId: v.Name, CapacityBytes: v.Size}})
	}
	return reply, err
}

// GetCapacity returns the free space of the class's pool. Volumes are thin, so a larger one can be made.
func (c *controller) GetCapacity(ctx context.Context, req *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	class, err := parseClass(req.Parameters)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(req.VolumeCapabilities, isShared) && class.checkCapabilities(req.VolumeCapabilities...) != nil {
		return &csi.GetCapacityResponse{}, nil
	}
	var space topology.Capacity
	err = c.Gateway.View(ctx, "promised", url.Values{"pool": {class.pool}}, &space)
	return &csi.GetCapacityResponse{AvailableCapacity: max(space.UsableBytes-space.UsedBytes, 0), MaximumVolumeSize: wrapperspb.Int64(backend.MaxVolumeSize)}, err
}

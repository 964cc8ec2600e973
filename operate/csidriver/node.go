package csidriver

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// node gives the pods of one machine their volumes.
type node struct {
	csi.UnimplementedNodeServer
	Options
	passphrases passphrases
}

func (n *node) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: n.NodeID}, nil
}

func (*node) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	reply := &csi.NodeGetCapabilitiesResponse{}
	for _, t := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME, csi.NodeServiceCapability_RPC_EXPAND_VOLUME, csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_GET_VOLUME_HEALTH, csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER, volumeCondition,
	} {
		reply.Capabilities = append(reply.Capabilities, &csi.NodeServiceCapability{Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: t}}})
	}
	return reply, nil
}

func (n *node) NodePublishVolume(ctx context.Context, req *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	if err := require(req, "volume_id", "target_path", "volume_capability"); err != nil {
		return nil, err
	}
	a, source, err := n.staged(ctx, req)
	if err != nil {
		return nil, err
	}
	readOnly := req.Readonly || a.ReadOnly || slices.Contains(req.VolumeCapability.GetMount().GetMountFlags(), "ro")
	if req.VolumeCapability.GetBlock() != nil && readOnly && !a.ReadOnly { // a read-only mount does not protect a device
		return nil, status.Error(codes.FailedPrecondition, "a block volume is read-only only with the access mode ReadOnlyMany")
	}
	at, err := media.MountAt(req.TargetPath)
	if err != nil {
		return nil, err
	} else if at != nil && (!at.IsOf(a.top()) || at.IsReadOnly() != readOnly) {
		return nil, status.Errorf(codes.AlreadyExists, "%s has another volume already, or this one with another read-only setting", req.TargetPath)
	} else if at != nil {
		return &csi.NodePublishVolumeResponse{}, nil
	}
	if req.VolumeCapability.AccessMode.Mode == csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER {
		if others, err := publications(a, req.StagingTargetPath); err != nil || len(others) > 0 {
			return nil, cmp.Or(err, status.Error(codes.FailedPrecondition, "the volume is ReadWriteOncePod, and another pod has it"))
		}
	}
	return &csi.NodePublishVolumeResponse{}, media.Bind(source, req.TargetPath, readOnly)
}

// staged returns the directory or the device to publish, and repeats the stage if that no longer works. A pod must get
// neither the node's own directory, nor the device below the encryption.
func (n *node) staged(ctx context.Context, req *csi.NodePublishVolumeRequest) (a attachment, source string, err error) {
	s, err := n.staging(req)
	if err != nil {
		return a, "", err
	}
	if a, err = n.attachment(ctx, s.volume); err == nil && a.Device == nil {
		_, err = n.volume(ctx, s.volume)
	}
	if err == nil && s.path == "" {
		err = status.Error(codes.FailedPrecondition, "the request has no staging_target_path: the volume must be staged first")
	}
	if err = cmp.Or(err, checkSeen(ctx, filepath.Dir(req.TargetPath), req.TargetPath)); err != nil {
		return a, "", err
	}
	at, err := media.MountAt(s.path)
	if err == nil && !s.isDone(a, at) {
		n.Log.Warn("the volume is staged again for a new pod", "volume", s.volume)
		if err = s.run(ctx); err == nil {
			a, err = n.attachment(ctx, s.volume)
		}
	}
	if s.capability.GetBlock() != nil {
		return a, a.top(), err
	}
	return a, s.path, err
}

func (*node) NodeUnpublishVolume(_ context.Context, req *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	err := require(req, "volume_id", "target_path")
	if err == nil {
		err = media.Unbind(req.TargetPath)
	}
	return &csi.NodeUnpublishVolumeResponse{}, err
}

// mounted returns the mount of a volume at a path.
func (n *node) mounted(ctx context.Context, volume, path string) (attachment, *media.Mount, error) {
	a, err := n.attachment(ctx, volume)
	if err != nil {
		return a, nil, err
	}
	at, err := media.MountAt(path)
	if err == nil && (at == nil || !at.IsOf(a.top())) {
		return a, nil, status.Errorf(codes.NotFound, "volume %.200q is not mounted at %.200q", volume, path)
	}
	return a, at, err
}

func (n *node) NodeExpandVolume(ctx context.Context, req *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	if err := require(req, "volume_id", "volume_path"); err != nil {
		return nil, err
	}
	a, at, err := n.mounted(ctx, req.VolumeId, req.VolumePath)
	if stagedBlock := a.Device != nil && req.VolumeCapability.GetBlock() != nil && status.Code(err) == codes.NotFound; err != nil && !stagedBlock {
		return nil, err
	} else if a.isLost() {
		return nil, status.Error(codes.FailedPrecondition, lostText)
	}
	v, err := n.volume(ctx, req.VolumeId)
	if err == nil && v.Size < req.CapacityRange.GetRequiredBytes() {
		err = status.Errorf(codes.OutOfRange, "the volume has only %s: the controller must expand it first", plain.Size(v.Size))
	}
	var header int64
	if a.crypt.IsOpen() { // the controller does not recognise every LUKS header
		header = media.HeaderSize
	}
	if err == nil && v.Size-header < req.CapacityRange.GetRequiredBytes() {
		v, err = admin.Call(ctx, n.Gateway, func(ctx context.Context, gw *control.Client) (backend.VolumeInfo, error) {
			return grow(ctx, gw, v, req.CapacityRange, header)
		})
	}
	for began := time.Now(); err == nil && a.GetSizeBytes() < v.Size; { // this gateway learns of the size with its next renewal
		if time.Since(began) > leaseTimeout || !waits.Sleep(ctx, pollEvery) {
			return nil, status.Error(codes.Unavailable, "the device has not grown yet: see `curve-nbd list-mapped` on this node")
		}
		a, err = n.attachment(ctx, req.VolumeId)
	}
	if err == nil {
		err = a.crypt.Grow()
	}
	if staged, _ := media.MountAt(req.StagingTargetPath); staged != nil && staged.IsOf(a.top()) { // the pod's mount may be read-only
		at = staged
	}
	if err == nil && at != nil {
		err = at.Grow(a.top())
	}
	return &csi.NodeExpandVolumeResponse{CapacityBytes: v.Size - header}, err
}

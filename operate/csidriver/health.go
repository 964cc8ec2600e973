package csidriver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

const (
	lostText   = "another node has taken the volume over, so all IO on this node fails: delete its pods here"
	stallAfter = 5 * time.Second
)

func (n *node) NodeGetVolumeStats(ctx context.Context, req *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	if err := require(req, "volume_id", "volume_path"); err != nil {
		return nil, err
	}
	var trouble string
	health, _ := n.NodeGetVolumeHealth(ctx, &csi.NodeGetVolumeHealthRequest{VolumeId: req.VolumeId, VolumePublishPath: req.VolumePath}) // usage fails too
	for _, entry := range health.GetVolumeHealth().GetHealthStatuses() {
		trouble = plain.Valid(entry.Message)
		n.Log.Warn("the volume of a pod is not healthy", "volume", req.VolumeId, "path", req.VolumePath, "reason", entry.Reason, "message", trouble)
	}
	reply, err := n.usage(ctx, req)
	if err != nil && trouble == "" {
		return nil, err
	} else if err != nil { // kubelet drops a reply without a usage
		reply = &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{{Unit: csi.VolumeUsage_BYTES}}}
	}
	return withCondition(reply, trouble), nil
}

func (n *node) usage(ctx context.Context, req *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	a, at, err := n.mounted(ctx, req.VolumeId, req.VolumePath)
	if err != nil {
		return nil, err
	} else if at.IsDevice() {
		size, err := media.Size(a.top())
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{{Unit: csi.VolumeUsage_BYTES, Total: size}}}, err
	}
	var s unix.Statfs_t
	err = unix.Statfs(req.VolumePath, &s)
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: int64(s.Blocks) * int64(s.Frsize), Used: int64(s.Blocks-s.Bfree) * int64(s.Frsize), Available: int64(s.Bavail) * int64(s.Frsize)},
		{Unit: csi.VolumeUsage_INODES, Total: int64(s.Files), Used: int64(s.Files - s.Ffree), Available: int64(s.Ffree)},
	}}, err
}

func (n *node) NodeGetVolumeHealth(ctx context.Context, req *csi.NodeGetVolumeHealthRequest) (*csi.NodeGetVolumeHealthResponse, error) {
	if err := require(req, "volume_id"); err != nil {
		return nil, err
	}
	health := &csi.VolumeHealth{VolumeId: req.VolumeId}
	found := func(kind csi.VolumeHealthErrorType, reason, message string) {
		health.HealthStatuses = []*csi.VolumeHealth_VolumeHealthEntry{{Status: kind, Reason: reason, Message: message}}
	}
	a, err := n.attachment(ctx, req.VolumeId)
	var at *media.Mount
	if err == nil {
		at, err = media.FirstMount(a.top(), req.StagingTargetPath, req.VolumePublishPath)
	}
	switch waited := time.Duration(a.export.GetOldestQueuedNs()); {
	case errors.Is(err, control.ErrUnreachable):
		found(csi.VolumeHealthErrorType_INACCESSIBLE, "GatewayDown", "IO waits for the gateway of this node: see its pod")
		err = nil
	case err != nil:
	case a.Device == nil && at != nil:
		found(csi.VolumeHealthErrorType_INACCESSIBLE, "Detached", "the device of the volume is gone, so all IO on this node fails: delete its pods here")
	case a.Device == nil:
		_, err = n.volume(ctx, req.VolumeId)
	case a.isLost():
		found(csi.VolumeHealthErrorType_INACCESSIBLE, "Fenced", lostText)
	case a.State != device.StateAttached:
		found(csi.VolumeHealthErrorType_INACCESSIBLE, "Reattaching", "IO waits: "+a.Problem)
	case waited > stallAfter:
		found(csi.VolumeHealthErrorType_DEGRADED, "Stalled", fmt.Sprintf("a request has waited for %v: see `curve-nbd cluster status`", waited.Round(time.Second)))
	case at != nil && at.IsDead():
		found(csi.VolumeHealthErrorType_INACCESSIBLE, "FileSystemStopped", "the file system has stopped after an error, which the node's kernel log names: delete its pods, and it is mounted anew")
	}
	return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, err
}

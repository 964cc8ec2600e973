package csidriver

import (
	"cmp"
	"context"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// mostRanges bounds the ranges in one message.
const mostRanges = 4096

// changes is the SnapshotMetadata service, which shows backup programs what to copy. They read the device of a restored
// claim, so all offsets are those within the encryption.
type changes struct {
	csi.UnimplementedSnapshotMetadataServer
	Options
}

func (c *changes) GetMetadataAllocated(req *csi.GetMetadataAllocatedRequest, out csi.SnapshotMetadata_GetMetadataAllocatedServer) error {
	if err := require(req, "snapshot_id"); err != nil {
		return err
	}
	return c.stream(out.Context(), "", req.SnapshotId, req, func(capacity int64, ranges []*csi.BlockMetadata) error {
		return out.Send(&csi.GetMetadataAllocatedResponse{BlockMetadataType: csi.BlockMetadataType_VARIABLE_LENGTH, VolumeCapacityBytes: capacity, BlockMetadata: ranges})
	})
}

func (c *changes) GetMetadataDelta(req *csi.GetMetadataDeltaRequest, out csi.SnapshotMetadata_GetMetadataDeltaServer) error {
	if err := require(req, "base_snapshot_id", "target_snapshot_id"); err != nil {
		return err
	}
	return c.stream(out.Context(), req.BaseSnapshotId, req.TargetSnapshotId, req, func(capacity int64, ranges []*csi.BlockMetadata) error {
		return out.Send(&csi.GetMetadataDeltaResponse{BlockMetadataType: csi.BlockMetadataType_VARIABLE_LENGTH, VolumeCapacityBytes: capacity, BlockMetadata: ranges})
	})
}

type rangesRequest interface {
	GetStartingOffset() int64
	GetMaxResults() int32
}

// stream sends the ranges of target that have changed since base or, if that is "", are allocated. It sends at least
// one message, which has the capacity. A long stream is not bound by the timeout of one call to the gateway.
func (c *changes) stream(ctx context.Context, base, target string, req rangesRequest, send func(capacity int64, ranges []*csi.BlockMetadata) error) error {
	var header, capacity int64
	err := c.Gateway.Ask(ctx, func(ctx context.Context, gw *control.Client) (err error) {
		header, capacity, err = checkSnapshots(ctx, gw, base, target)
		return err
	})
	switch start := req.GetStartingOffset(); {
	case err != nil:
		return err
	case req.GetMaxResults() < 0:
		return status.Error(codes.InvalidArgument, "max_results is negative")
	case start < 0 || start > capacity:
		return status.Errorf(codes.OutOfRange, "the starting offset %d is outside of the %d bytes of the snapshot", start, capacity)
	}
	most, sent := int(min(cmp.Or(req.GetMaxResults(), mostRanges), mostRanges)), false
	for off := header + req.GetStartingOffset(); ; {
		page, err := admin.Call(ctx, c.Gateway, func(ctx context.Context, gw *control.Client) (*controlpb.ChangePage, error) {
			if base == "" {
				return gw.Layers().ListAllocated(ctx, &controlpb.ListAllocatedRequest{Name: target, Offset: off})
			}
			return gw.Layers().ListChanges(ctx, &controlpb.ListChangesRequest{Snapshot: base, Later: target, Offset: off})
		})
		if err != nil {
			return err
		}
		for some := range slices.Chunk(page.Ranges, most) {
			ranges := make([]*csi.BlockMetadata, len(some))
			for i, r := range some {
				ranges[i] = &csi.BlockMetadata{ByteOffset: r.Offset - header, SizeBytes: r.Length}
			}
			sent, err = true, send(capacity, ranges)
			if err != nil {
				return err
			}
		}
		off = page.NextOffset
		if off == 0 && sent {
			return nil
		} else if off == 0 {
			return send(capacity, nil)
		}
	}
}

// checkSnapshots finds both snapshots, and returns where the pod's part of target begins, and its size.
func checkSnapshots(ctx context.Context, gw *control.Client, base, target string) (header, capacity int64, err error) {
	_, isBackup := parseBackupID(target)
	if _, baseIsBackup := parseBackupID(base); isBackup || baseIsBackup {
		return 0, 0, status.Error(codes.FailedPrecondition, "a backup has no changed block tracking: use a VolumeSnapshotClass without backupTarget")
	}
	if curveBS, err := admin.CurveBSOf(ctx, gw); err != nil || curveBS != nil {
		return 0, 0, cmp.Or(err, status.Error(codes.FailedPrecondition, "CurveBS has no changed block tracking: make a full backup"))
	}
	s, err := find(ctx, gw, target, true)
	if err == nil && base != "" {
		_, err = find(ctx, gw, base, true)
	}
	if err != nil {
		return 0, 0, err
	}
	head, _, err := headOf(ctx, gw, s)
	if head.Kind == media.OtherLUKS {
		err = status.Error(codes.FailedPrecondition, "the volume begins with a LUKS header that the driver has not written, so it cannot tell the offsets that a pod sees: make a full backup")
	}
	return head.Header(), s.Size - head.Header(), err
}

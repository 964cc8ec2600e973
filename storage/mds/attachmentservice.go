package mds

import (
	"context"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

// attachmentService implements pb's service Attachments.
type attachmentService struct {
	pb.UnimplementedAttachmentsServer
	mds *MDS
}

func (s *attachmentService) ReportAttachments(ctx context.Context, r *pb.AttachmentPage) (*pb.ReportAttachmentsReply, error) {
	return &pb.ReportAttachmentsReply{}, s.mds.ReportAttachments(ctx, each.Map(r.GetReports(), pb.DecodeAttachmentReport))
}

// ListAttachments returns one page. The reports about a volume are never split over two pages.
func (s *attachmentService) ListAttachments(ctx context.Context, r *pb.ListAttachmentsRequest) (*pb.AttachmentPage, error) {
	all, err := s.mds.ListAttachments(ctx, backend.VolumeID(r.GetVolume()))
	all = slices.DeleteFunc(all, func(one attach.Report) bool { return uint64(one.Volume) <= r.GetAfter() })
	end := min(len(all), 2*attach.MaxReports)
	for end < len(all) && all[end].Volume == all[end-1].Volume {
		end++
	}
	return &pb.AttachmentPage{Reports: each.Map(all[:end], pb.EncodeAttachmentReport), More: end < len(all)}, err
}

package remote

import (
	"context"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

var _ attach.Registry = (*Meta)(nil)

// ReportAttachments tells the MDS who uses volumes at a gateway. It is for package gateway.
func (m *Meta) ReportAttachments(ctx context.Context, reports []attach.Report) error {
	page := &pb.AttachmentPage{Reports: each.Map(reports, pb.EncodeAttachmentReport)}
	return m.call(ctx, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewAttachmentsClient(conn).ReportAttachments(ctx, page)
		return err
	})
}

// ListAttachments returns what the gateways have reported of a volume, or for 0 of all. It is for package gateway.
func (m *Meta) ListAttachments(ctx context.Context, volume backend.VolumeID) (all []attach.Report, err error) {
	request := &pb.ListAttachmentsRequest{Volume: uint64(volume)}
	for {
		var page *pb.AttachmentPage
		err := m.call(ctx, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
			page, err = pb.NewAttachmentsClient(conn).ListAttachments(ctx, request)
			return err
		})
		all = append(all, each.Map(page.GetReports(), pb.DecodeAttachmentReport)...)
		if err != nil || !page.GetMore() || len(all) == 0 || uint64(all[len(all)-1].Volume) <= request.After {
			return all, err
		}
		request.After = uint64(all[len(all)-1].Volume)
	}
}

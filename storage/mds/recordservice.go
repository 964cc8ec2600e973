package mds

import (
	"context"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

func (s *metaService) GetRecord(ctx context.Context, r *pb.GetRecordRequest) (*pb.Record, error) {
	return reply(pb.RecordOf)(s.mds.Record(ctx, string(r.GetKey())))
}

// viewersPrefix has the only records that a viewer may read: where servers are, and which problems are muted. Other
// records hold secrets.
const viewersPrefix = "health/"

func (s *metaService) ListRecords(ctx context.Context, r *pb.ListRecordsRequest) (*pb.RecordPage, error) {
	if pb.Caller(ctx).Role == "viewer" && !strings.HasPrefix(string(r.GetPrefix()), viewersPrefix) {
		return nil, fmt.Errorf("%w: the certificate has the role viewer, but these records need the role gateway or admin", backend.ErrDenied)
	}
	since := backend.RecordCursor{Journal: r.GetJournal(), Mark: r.GetMark()}
	p, err := s.mds.listRecords(ctx, string(r.GetPrefix()), string(r.GetAfter()), since, recordPageBytes)
	if err != nil {
		return nil, err
	}
	return &pb.RecordPage{Records: each.Map(p.records, pb.RecordOf), More: p.more, Mark: p.mark, Journal: p.journal, Delta: p.delta}, nil
}

func (s *metaService) PutRecord(ctx context.Context, r *pb.PutRecordRequest) (*pb.PutRecordReply, error) {
	version, err := s.mds.PutRecord(ctx, string(r.GetKey()), r.GetData(), r.GetVersion())
	return &pb.PutRecordReply{Version: version}, err
}

func (s *metaService) DeleteRecord(ctx context.Context, r *pb.DeleteRecordRequest) (*pb.DeleteRecordReply, error) {
	return &pb.DeleteRecordReply{}, s.mds.DeleteRecord(ctx, string(r.GetKey()), r.GetVersion())
}

func (s *metaService) GetClusterID(ctx context.Context, _ *pb.GetClusterIDRequest) (*pb.ClusterID, error) {
	id, err := s.mds.ClusterID(ctx)
	return &pb.ClusterID{Id: id}, err
}
